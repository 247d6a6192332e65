"""Services and plugins change while Pods run."""

import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from kubernetes_controller.services.memberships import DRAIN, OVERLAP
from tests.system.kubernetes.installation import rolled_out

pytestmark = [pytest.mark.xdist_group("workloads"), pytest.mark.timeout(1800)]


@pytest.mark.parametrize("mode", ["sidecar", "node"])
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
