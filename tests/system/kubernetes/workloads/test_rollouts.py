"""No call fails while a Deployment is scaled or rolled out."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.kubernetes.workloads.metrics_api import serve_metrics
from tests.system.kubernetes.workloads.namespace import MODES
from tests.system.mesh.proxyless.programs import PYTHON

pytestmark = [pytest.mark.xdist_group("workloads"), pytest.mark.timeout(1800)]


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
