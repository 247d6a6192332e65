"""Every port of a pod is reachable through the mesh, for the callers that policies admit."""

import json
import shlex
from collections import Counter

import pytest

from tests.mesh.spiffe.foreign_domain import ForeignDomain
from tests.system.kubernetes.workloads.namespace import MODES, OUTSIDE

pytestmark = [pytest.mark.xdist_group("workloads"), pytest.mark.timeout(1800)]


@pytest.mark.parametrize("mode", MODES)
def test_every_port_of_every_pod_is_reachable_and_policies_hold_for_it(namespace):
    namespace.apply("ports")
    namespace.apply("web")
    namespace.add_client()
    namespace.add_client("stranger")
    namespace.expect_ready(5)
    ports = {"store": (6379, 16379), "worker": (9100,), "web": (8080, 9090)}
    urls = [f"{namespace.find_address(app)}:{port}/" for app in ports for port in ports[app]]

    for url in urls:
        namespace.expect_answers("stranger", url)
        namespace.expect_answers(OUTSIDE, url)

    namespace.apply("mtls", mode="STRICT")
    for url in urls:
        namespace.expect_refusals(OUTSIDE, url)
        namespace.expect_answers("stranger", url)

    namespace.apply("only-client")
    for url in urls:
        namespace.expect_refusals("stranger", url)
        namespace.expect_answers("client", url)

    for app in ports:
        namespace.expect_counted(app, 30 * len(ports[app]))


_SEND_AND_CLOSE = """
import socket, sys
for number in range(int(sys.argv[3])):
    with socket.create_connection((sys.argv[1], 8081), 10) as connection:
        connection.sendall(sys.argv[2].encode() + b"\\n" * (number % 2))
"""


@pytest.mark.parametrize("mode", ["sidecar", "node"])
def test_a_sender_that_closes_at_once_loses_nothing_where_http_is_looked_for(namespace):
    def send(pod, host, word, count):
        return namespace.run(pod, f"python3 -c {shlex.quote(_SEND_AND_CLOSE)} {host} {word} {count}")

    def count_words():
        return Counter(namespace.kubectl("logs", "collector", "--container=app").split())

    namespace.apply("collector")
    namespace.add_client()
    namespace.expect_ready(2)
    address = namespace.find_address("collector")
    namespace.until(lambda: not send("client", "collector", "first", 1) and count_words()["first"], "a first message")
    ways = {"service": ("client", "collector"), "pod": ("client", address), "plain": (OUTSIDE, address)}
    for word, (pod, host) in ways.items():
        assert send(pod, host, word, 200) == ""
        namespace.expect(lambda word=word: count_words()[word], 200)


@pytest.mark.parametrize("mode", MODES)
def test_a_redis_cluster_forms_and_redirects_its_clients(namespace):
    members = [f"redis-{number}.redis-headless" for number in range(3)]
    namespace.apply("redis")
    namespace.add_client()
    for member in members:
        namespace.expect(
            lambda member=member: namespace.run("client", f"timeout 10 redis-cli -h {member} ping"), "PONG"
        )
    addresses = " ".join(f"{pod['status']['podIP']}:6379" for pod in namespace.get("pods", "--selector=app=redis"))
    created = namespace.run("client", f"timeout 120 redis-cli --cluster create {addresses} --cluster-yes")
    assert "All 16384 slots covered" in created
    namespace.expect_ready(4)

    redis = "timeout 10 redis-cli -c -h redis"
    namespace.expect(lambda: namespace.run("client", f"{redis} ping"), "PONG")
    values = namespace.run("client", f"for n in $(seq 10); do {redis} set key$n $n && {redis} get key$n; done")
    assert values.split() == [word for number in range(1, 11) for word in ("OK", str(number))]
    assert [namespace.run("client", f"redis-cli -h {member} dbsize") for member in members].count("0") == 0
    namespace.expect_counted("redis", 20)


@pytest.mark.parametrize("mode", ["sidecar", "node"])
def test_stat_shows_the_calls_that_a_policy_denied(namespace):
    namespace.apply("only-client")
    namespace.apply("ports")
    namespace.apply("web")
    namespace.add_client()
    namespace.add_client("stranger")
    namespace.expect_ready(5)
    for url in ("web/", f"{namespace.find_address('web')}:9090/", "store-0.store:6379/"):
        namespace.expect_answers("client", url)
        assert namespace.call("stranger", url).keys() <= {"000", "403"}
    namespace.expect(lambda: [namespace.count(name, figures=["Denied"]) for name in ("web", "store")], [20, 10])


@pytest.mark.parametrize("mode", ["sidecar", "node"])
def test_a_pod_admits_only_the_foreign_caller_that_a_policy_names(namespace, tmp_path):
    corp, billing = ForeignDomain(), "spiffe://corp.example/billing"
    account = f"spiffe://cluster.local/ns/{namespace.name}/sa/client"
    namespace.apply("web")
    namespace.apply("only-client")
    namespace.add_client()
    namespace.expect_ready(2)
    policy = {"Action": "allow", "Rules": [{"Conditions": [{"Key": "source.principal", "Values": [billing]}]}]}
    for entry in (
        {"Kind": "trust-domain", "Name": corp.name, "Roots": [corp.root]},
        {"Kind": "workload-policy", "Name": "billing", "Namespace": namespace.name, "Authorization": policy},
    ):
        namespace.lictor("config", "write", "-", text=json.dumps(entry))

    url = f"https://{namespace.find_address('web')}:20000/"
    namespace.expect_answers(OUTSIDE, url, f"--insecure --cert {corp.issue(tmp_path, billing)}")
    namespace.expect_answers("client", "web/")
    for names in (["spiffe://corp.example/sales"], [account], ["spiffe://corp.example/sales", account]):
        statuses = namespace.call(OUTSIDE, url, options=f"--insecure --cert {corp.issue(tmp_path, *names)}")
        assert statuses and statuses.keys() <= {"000", "403"}, names
