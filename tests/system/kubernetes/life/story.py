"""An installation by Helm on three real nodes, and what must hold at each step of its life."""

import base64
import contextlib
import json
import subprocess
import time
from collections import Counter
from pathlib import Path

from tests.support.kubernetes.images import LICTOR_IMAGE
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import rolled_out
from tests.system.kubernetes.life.traffic import ALLOWED, DENIED, DENIED_BY_HAND, DENIED_LATER, MODES, Traffic

EARLIER_IMAGE = "localhost/lictor:0.8.0"
VALUES = "--set=connectInject.replace=istio,connectInject.proxies=both"
NEW_VALUES = (
    VALUES,
    f"--set=global.image={LICTOR_IMAGE},global.imagePullPolicy=Never",
    "--set=server.snapshotAgent.enabled=true,networkPolicy.enabled=true",
)
_DEFINITIONS = Path(__file__).parents[1] / "workloads/definitions.yaml"
_INTENTIONS = """
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceIntentions
metadata: {name: archive, namespace: outside}
spec: {destination: {name: archive}, sources: [{name: "*", action: deny}]}
"""


class Story:
    """The cluster, its traffic, and what the installation must never lose."""

    def __init__(self, kubernetes, earlier_lictor):
        self.kubernetes = kubernetes
        self.traffic = Traffic(kubernetes)
        self.chart, self.earlier_chart = str(kubernetes.folder / "chart"), str(kubernetes.folder / "earlier-chart")
        subprocess.run([LICTOR, "kubernetes", "chart", self.chart], check=True)
        subprocess.run([*earlier_lictor, "kubernetes", "chart", self.earlier_chart], check=True)
        self.denied_paths = [DENIED]
        self.is_broken = False
        self._identity = None

    def begin(self):
        """Install 0.8.0, and start the traffic."""
        kubernetes = self.kubernetes
        kubernetes.apply(_DEFINITIONS.read_text())
        values = VALUES, f"--set=global.image={EARLIER_IMAGE}"
        kubernetes.helm("install", "lictor", self.earlier_chart, "--create-namespace", *values)
        self.wait_for_lictor()
        self.traffic.start()
        kubernetes.apply(_INTENTIONS)
        self.lictor("kv", "put", "story", "kept")
        self._identity = self._read_identity()

    def lictor(self, *words, pod="lictor-server-0"):
        """Run a command with the management token in one of lictor's Pods."""
        token = base64.b64decode(self.kubernetes.get("secret", "lictor", "-n", "lictor")["data"]["token"]).decode()
        command = "env", f"CONSUL_HTTP_TOKEN={token}", *(("lictor", *words) if words[0] != "curl" else words)
        return self.kubernetes.kubectl("exec", "-n", "lictor", pod, "--", *command)

    def list_voters(self):
        rows = map(str.split, self.lictor("operator", "raft", "list-peers").splitlines()[1:])
        return sorted(row[0] for row in rows if row[4] == "true")

    def list_claims(self):
        claims = self.kubernetes.get("pvc", "-n", "lictor", "-l", "app.kubernetes.io/component=server")
        return {claim["metadata"]["name"]: claim["metadata"]["uid"] for claim in claims}

    def list_workloads(self):
        """The Pods with proxies, each with its restarts."""
        pods = [pod for namespace in MODES for pod in self.kubernetes.get("pods", "-n", namespace)]
        pods += self.kubernetes.get("pods", "-n", "lictor", "-l", "app.kubernetes.io/component in (gateway,node)")
        statuses = {
            pod["metadata"]["name"]: pod["status"]["containerStatuses"] + pod["status"].get("initContainerStatuses", [])
            for pod in pods
        }
        return {name: sum(status["restartCount"] for status in rows) for name, rows in statuses.items()}

    def _read_identity(self):
        """The keys in the Secrets, the mesh's roots, and a team's document."""
        secrets = [
            self.kubernetes.get("secret", name, "-n", "lictor")["data"] for name in ("lictor", "lictor-controller")
        ]
        roots = json.loads(self.lictor("curl", "-s", "http://127.0.0.1:8500/v1/connect/ca/roots"))
        intentions = self.kubernetes.get("serviceintentions", "archive", "-n", "outside")["metadata"]["uid"]
        keys = [{name: text for name, text in data.items() if name != "ca.crt"} for data in secrets]  # That is renewed.
        return keys, roots["TrustDomain"], [root["RootCert"] for root in roots["Roots"]], intentions

    def wait_for_lictor(self):
        """Wait until all its Pods are those of the latest revision, and ready."""
        kubernetes = self.kubernetes
        rolled_out(kubernetes, "statefulset", "lictor-server", "lictor")
        rolled_out(kubernetes, "deployment", "lictor-controller", "lictor")
        kubernetes.kubectl("rollout", "status", "daemonset/lictor-node", "-n", "lictor")

    def wait_for_workloads(self):
        for namespace in ("lictor", *MODES):
            for deployment in self.kubernetes.get("deployments", "-n", namespace):
                rolled_out(self.kubernetes, "deployment", deployment["metadata"]["name"], namespace)

    def wait_for_proxies(self):
        """Wait until all proxies are served again."""
        self.lictor("connect", "status", "-wait", "-timeout=2m")

    def expect_key(self):
        assert self.lictor("kv", "get", "story").strip() == "kept"

    def deny_later_path(self):
        self.traffic.deny("later", DENIED_LATER)
        self.traffic.wait_for_calls(DENIED_LATER, "403")
        self.denied_paths.append(DENIED_LATER)

    def deny_by_hand(self):
        """Deny a path by a policy of which Kubernetes knows nothing."""
        words = "config", "read", "-kind=workload-policy"
        for namespace in MODES:
            names = self.lictor("config", "list", "-kind=workload-policy", f"-namespace={namespace}").split()
            name = next(name for name in names if "admin" in name)
            entry = json.loads(self.lictor(*words, f"-namespace={namespace}", f"-name={name}"))
            text = json.dumps({**entry, "Name": "manual", "Meta": None}).replace(DENIED, DENIED_BY_HAND)
            command = "sh", "-c", f"echo '{text}' >/tmp/entry.json"
            self.kubernetes.kubectl("exec", "-n", "lictor", "lictor-server-0", "--", *command)
            self.lictor("config", "write", "/tmp/entry.json")
        self.traffic.wait_for_calls(DENIED_BY_HAND, "403")
        self.denied_paths.append(DENIED_BY_HAND)

    @contextlib.contextmanager
    def step(self, name, may_fail_calls=False):
        """After the block the mesh is whole, and has its identity. No denied call has passed meanwhile."""
        assert not self.is_broken, "an earlier step has failed"
        self.is_broken, start, denied_paths = True, time.time(), list(self.denied_paths)
        yield
        acted = time.time()
        self.traffic.expect_changes_to_arrive()
        allowed = self.traffic.count(start, ALLOWED)
        denied = [results for path in denied_paths for results in self.traffic.count(start, path).values()]
        print(
            f"\n{name}: {acted - start:.0f} s, whole after {time.time() - start:.0f} s; "
            f"allowed calls: { ({client: dict(results) for client, results in allowed.items()}) }; "
            f"denied calls: {sum(results['200'] for results in denied)} of {sum(map(Counter.total, denied))} passed"
        )
        assert self._read_identity() == self._identity
        self.is_broken = False
        assert all(denied) and not any(results["200"] for results in denied)
        assert may_fail_calls or all(results.keys() == {"200"} for results in allowed.values()), allowed
