"""Services and plugins change while Pods run."""

import contextlib
import json
import shlex
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from kubernetes_controller.services.memberships import DRAIN, OVERLAP
from tests.system.kubernetes.installation import rolled_out

pytestmark = [pytest.mark.xdist_group("workloads"), pytest.mark.timeout(1800)]


@pytest.mark.parametrize("mode", ["sidecar", "first-call", "node"])
def test_no_call_to_a_pods_address_fails_while_its_main_service_changes(namespace):
    def replace_services():
        namespace.kubectl("create", "service", "clusterip", "other", "--tcp=80:9090")
        namespace.kubectl("set", "selector", "service/other", "app=web")
        namespace.kubectl("delete", "service", "web")
        time.sleep(OVERLAP + DRAIN + 2)
        namespace.kubectl("delete", "service", "other")
        time.sleep(1)
        namespace.kubernetes.kubectl("rollout", "restart", "deployment/lictor-controller", "--namespace=lictor")
        rolled_out(namespace.kubernetes, "deployment", "lictor-controller", "lictor")
        time.sleep(OVERLAP + DRAIN + 2)

    namespace.apply("mtls", mode="STRICT")
    namespace.apply("web")
    namespace.add_client()
    namespace.expect_ready(2)
    url = f"{namespace.find_address('web')}:8080/"
    namespace.expect_answers("client", url)
    statuses = Counter()
    with ThreadPoolExecutor() as executor:
        change = executor.submit(replace_services)
        while not change.done():
            statuses += namespace.call("client", url, 300)
        change.result()
    assert statuses.keys() == {"200"}, statuses


@pytest.mark.parametrize("mode", ["node"])
def test_a_tenants_plugin_that_stops_a_pod_is_named_everywhere(namespace):
    def read_status():
        return namespace.get("trafficextension", "script")["status"]["conditions"][0]["message"]

    def list_rejecting():
        rows = json.loads(namespace.lictor("connect", "status", f"-namespace={namespace.name}", "-format=json"))
        return [row["Service"] for row in rows if row["State"] == "rejecting"]

    def explain(source, destination):
        return namespace.lictor("explain", f"-namespace={namespace.name}", source, destination, check=False)

    namespace.apply("web")
    namespace.add_client()
    namespace.expect_ready(2)
    namespace.expect_answers("client", "web/")
    namespace.apply("script")
    namespace.until(lambda: f"stops all calls to and from {namespace.name}/web" in read_status(), "a status")
    namespace.expect(list_rejecting, ["web"])
    namespace.until(lambda: "written without mesh:write" in explain("web", "client"), "an explanation")
    namespace.until(lambda: "takes no calls" in explain("client", "web"), "an explanation of the failed probes")
    namespace.kubectl("delete", "trafficextension", "script")
    namespace.until(lambda: namespace.call("client", "web/") == {"200": 10}, "answers")


_KEEP_CALLING = """
import http.client, os, sys, time
connection = http.client.HTTPConnection(sys.argv[1], 7000, timeout=60)
connection.connect()
connection.auto_open, deadline = False, time.monotonic() + 600
try:
    while not os.path.exists("/dev/shm/done") and time.monotonic() < deadline:
        connection.request("GET", "/")
        connection.getresponse().read()
        open("/dev/shm/open", "w").close()
        time.sleep(0.2)
    print("open")
except (OSError, http.client.HTTPException):
    print("closed")
"""


@contextlib.contextmanager
def open_connection(namespace, host):
    """Let the client use one connection to a host. Yields a future, whose result is `open` or `closed`."""
    with ThreadPoolExecutor() as executor:
        outcome = executor.submit(namespace.run, "client", f"python3 -c {shlex.quote(_KEEP_CALLING)} {host}")
        try:
            namespace.expect(lambda: namespace.run("client", "ls /dev/shm"), "open")
            yield outcome
        finally:
            namespace.run("client", "touch /dev/shm/done")


@pytest.mark.parametrize("mode", ["sidecar", "first-call", "node"])
def test_a_connection_through_a_service_outlives_the_switch_of_its_selector(namespace):
    namespace.apply("mtls", mode="STRICT")
    namespace.apply("only-client")
    namespace.apply("late-service", app="blue", protocol="tcp")
    for name in ("blue", "green"):
        namespace.apply("unlisted", name=name)
    namespace.add_client()
    namespace.expect_ready(3)
    namespace.expect_answers("client", "late:7000/")
    with open_connection(namespace, "late") as outcome:
        namespace.apply("late-service", app="green", protocol="tcp")
        words = "connect", "status", f"-namespace={namespace.name}"
        namespace.until(lambda: "blue-late-" not in namespace.lictor(*words, check=False), "blue has left")
        time.sleep(20)  # Longer than a proxy takes to end a connection.
    assert outcome.result() == "open"


@pytest.mark.parametrize("mode", ["sidecar", "first-call"])
def test_a_services_plugin_ends_the_connections_that_are_older_than_the_service(namespace):
    namespace.apply("mtls", mode="STRICT")
    namespace.apply("unlisted", name="blue")
    namespace.add_client()
    namespace.expect_ready(2)
    address = namespace.find_address("blue")
    namespace.expect_answers("client", f"{address}:7000/")
    with open_connection(namespace, address) as outcome:
        namespace.apply("late-service", app="blue", protocol="http")
        namespace.expect_answers("client", "late:7000/")
        time.sleep(OVERLAP + DRAIN + 10)
        assert not outcome.done(), "the Service alone ends nothing"
        namespace.apply("refusal")
        namespace.expect(lambda: namespace.call("client", f"{address}:7000/"), {"418": 10})
        namespace.until(outcome.done, "the end of the connection")
    assert outcome.result() == "closed"
