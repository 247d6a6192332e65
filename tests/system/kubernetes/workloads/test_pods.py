"""Probes, ports, jobs and autoscalers work in the mesh as they do without it."""

import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.mesh.spiffe.foreign_domain import ForeignDomain
from tests.support.kubernetes.real_node import NODE
from tests.system.kubernetes.workloads.metrics_api import serve_metrics
from tests.system.kubernetes.workloads.namespace import MODES, OUTSIDE
from tests.system.mesh.proxyless.programs import PYTHON

pytestmark = [pytest.mark.xdist_group("workloads"), pytest.mark.timeout(1800)]


@pytest.mark.parametrize("mode", MODES)
def test_probes_and_hooks_give_their_own_results_under_strict_mutual_tls(namespace):
    def list_statuses():
        return {status["name"]: status for status in namespace.get("pod", "probes")["status"]["containerStatuses"]}

    def list_failing():
        metrics = namespace.kubectl("get", f"--raw=/api/v1/nodes/{NODE}/proxy/metrics/probes")
        pattern = rf'total{{container="(.*)",namespace="{namespace.name}".*result="failed"}} (\d+)'
        return {name for name, count in re.findall(pattern, metrics) if int(count) >= 3}

    namespace.apply("mtls", mode="STRICT")
    namespace.apply("probes")
    bad = {name for name in namespace.until(list_statuses, "the containers") if name.startswith("bad-")}
    namespace.expect(lambda: bad - list_failing(), set())
    namespace.expect(lambda: {name for name, status in list_statuses().items() if not status["ready"]}, bad)
    namespace.expect_refusals(OUTSIDE, f"{namespace.find_address('probes')}:8080/")
    assert [name for name, status in list_statuses().items() if status["restartCount"]] == []

    namespace.kubectl("delete", "pod", "probes", "--wait=false")
    log = namespace.kubectl("logs", "probes", "--container=app", "--follow")
    assert (log.count("GET /started "), log.count("GET /drain ")) == (1, 1)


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


@pytest.mark.parametrize("mode", MODES)
def test_a_cron_job_calls_a_service_and_completes(namespace):
    namespace.apply("web")
    namespace.expect_ready(1)
    namespace.expect_answers(OUTSIDE, namespace.get("service", "web")["spec"]["clusterIP"])
    namespace.apply("cronjob")
    conditions = namespace.until(lambda: namespace.get("jobs")[0]["status"]["conditions"], "the first job to end")
    assert conditions[0]["reason"] == "CompletionsReached", namespace.describe()
    namespace.expect(lambda: namespace.get("jobs")[0]["status"]["conditions"][-1]["type"], "Complete")
    namespace.expect_counted("web", 2, source="default")


@pytest.mark.parametrize("mode", MODES)
def test_no_request_fails_while_a_deployment_under_a_quota_is_scaled_and_rolled_out(namespace):
    def scale_and_roll_out():
        namespace.apply("autoscaler")
        namespace.expect_ready(3)
        namespace.kubectl("rollout", "restart", "deployment/web")
        namespace.kubectl("rollout", "status", "deployment/web")
        namespace.expect_ready(3)

    namespace.apply("quota")
    namespace.until(lambda: namespace.get("resourcequota", "team")["status"]["used"], "the quota's status")
    namespace.apply("web")
    namespace.add_client()
    namespace.expect_ready(2)
    namespace.expect_answers("client", "web/")

    statuses = Counter()
    with serve_metrics(namespace), ThreadPoolExecutor() as executor:
        changes = executor.submit(scale_and_roll_out)
        while not changes.done():
            statuses += namespace.call("client", "web/", 100, "--rate 20/s")
        changes.result()
    assert statuses.keys() == {"200"}, statuses
    namespace.expect_counted("web", statuses.total(), figures=["Requests"])


@pytest.mark.parametrize("mode", ["sidecar", "node"])
def test_grpc_programs_without_proxies_follow_a_rollout_and_policies(namespace):
    def call(source, count=1):
        line = f"xds:///api.{namespace.name}.svc.cluster.local:7070 /test.Echo/Name"
        script = f"for n in $(seq {count}); do echo {line}; sleep 0.1; done | python3 /app/program.py 2>/dev/null"
        return Counter(namespace.run(f"deployment/{source}", script).splitlines())

    def roll_out():
        namespace.kubectl("rollout", "restart", "deployment/api")
        namespace.kubectl("rollout", "status", "deployment/api")
        namespace.expect_ready(2)

    namespace.kubectl("create", "configmap", "program", f"--from-file={PYTHON[-1]}")
    for name in ("api", "client"):
        namespace.apply("grpc", name=name)
    namespace.expect_ready(2)
    for source in ("api", "client"):
        namespace.expect(lambda source=source: call(source), {"0 api": 1})
    namespace.apply("only-client")
    namespace.expect(lambda: [line.split()[0] for line in call("api")], ["7"])

    with ThreadPoolExecutor() as executor:
        changes = executor.submit(roll_out)
        while not changes.done():
            assert call("client", 300) == {"0 api": 300}
        changes.result()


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
