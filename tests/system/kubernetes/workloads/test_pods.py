"""Probes, hooks and jobs work in the mesh as they do without it."""

import re

import pytest

from tests.support.kubernetes.real_node import NODE
from tests.system.kubernetes.workloads.namespace import MODES, OUTSIDE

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
def test_a_cron_job_calls_a_service_and_completes(namespace):
    namespace.apply("web")
    namespace.expect_ready(1)
    namespace.expect_answers(OUTSIDE, namespace.get("service", "web")["spec"]["clusterIP"])
    namespace.apply("cronjob")
    conditions = namespace.until(lambda: namespace.get("jobs")[0]["status"]["conditions"], "the first job to end")
    assert conditions[0]["reason"] == "CompletionsReached", namespace.describe()
    namespace.expect(lambda: namespace.get("jobs")[0]["status"]["conditions"][-1]["type"], "Complete")
    namespace.expect_counted("web", 2, source="default")


@pytest.mark.parametrize("mode", ["sidecar"])
def test_a_new_installation_that_replaces_istio_has_the_short_set_of_tags(namespace):
    namespace.add_client()
    namespace.expect_ready(1)
    bootstrap = namespace.run("client", "curl --silent --noproxy '*' 127.0.0.1:19000/config_dump")
    assert "consul.destination.service" in bootstrap and "consul.destination.datacenter" not in bootstrap
