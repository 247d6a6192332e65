"""A namespace on the real node, in which a test runs and calls its workload."""

import base64
import json
import subprocess
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.kubernetes.real_node import RealNode
from tests.support.waiting import until

FOLDER = Path(__file__).parent
MODES = {
    "plain": {},
    "sidecar": {"istio-injection": "enabled"},
    "first-call": {"istio-injection": "enabled"},
    "node": {"istio.io/dataplane-mode": "ambient"},
}
"""The labels of a namespace in each mode. In `first-call`, sidecars load a service when it is first dialed."""
OUTSIDE = ""
"""The node as a caller, which has no proxy."""
DEADLINE = 300


class Namespace:
    """A context manager. It has `app.py` in the ConfigMap `app`."""

    def __init__(self, kubernetes: RealNode, name: str, mode: str) -> None:
        self.kubernetes, self.name, self.mode = kubernetes, name, mode
        self.is_meshed = mode != "plain"

    def __enter__(self) -> "Namespace":
        settings = {"envoy_load_on_first_call": self.mode == "first-call"}
        defaults = json.dumps({"Kind": "proxy-defaults", "Name": "global", "Config": settings})
        self.lictor("config", "write", "-", text=defaults)
        metadata = {"name": self.name, "labels": MODES[self.mode]}
        self.kubernetes.apply(json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
        self.kubectl("create", "configmap", "app", f"--from-file={FOLDER / 'app.py'}")
        self.until(lambda: self.get("serviceaccount", "default"), "the default service account")
        return self

    def __exit__(self, *_: object) -> None:
        self.kubectl("delete", "namespace", self.name, "--wait=false")
        self.kubectl("delete", "pods", "--all", "--grace-period=1")  # The next test needs their share of the node.

    def kubectl(self, *words: str, **options: Any) -> str:
        return self.kubernetes.kubectl(f"--namespace={self.name}", *words, **options)

    def get(self, *words: str) -> Any:
        return self.kubernetes.get(f"--namespace={self.name}", *words)

    def apply(self, file: str, **values: str) -> None:
        """Apply a file of this folder, with `<namespace>` and each other `<key>` replaced."""
        text = (FOLDER / f"{file}.yaml").read_text()
        for key, value in {"namespace": self.name, **values}.items():
            text = text.replace(f"<{key}>", value)
        self.kubectl("apply", "--filename=-", text=text)

    def add_client(self, name: str = "client", image: str = "python:3.11") -> None:
        """Add an idle Pod, with a service account of the same name."""
        self.apply("client", name=name, image=image)

    def find_address(self, app: str) -> str:
        return self.get("pods", f"--selector=app={app}")[0]["status"]["podIP"]

    def run(self, pod: str, script: str) -> str:
        """Run a shell script in a Pod or `OUTSIDE`. Returns its output and errors, even if it fails."""
        if pod:
            return self.kubectl("exec", pod, "--container=app", "--", "sh", "-c", script, check=False).strip()
        with self.kubernetes.inside():
            return subprocess.getoutput(script).strip()

    def call(self, pod: str, url: str, count: int = 10, options: str = "") -> Counter[str]:
        """Count the statuses of requests, each on a new connection; `000` stands for no response."""
        curl = "curl --silent --noproxy '*' --max-time 10 --header Connection:close --output /dev/null"
        return Counter(self.run(pod, f"{curl} --write-out '%{{http_code}} ' {options} '{url}?[1-{count}]'; :").split())

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        return until(condition, DEADLINE, what=what, logs=self.describe, interval=1)

    def expect(self, read: Callable[[], Any], expected: Any) -> None:
        """Wait until `read` returns the expected value."""

        def matches() -> bool:
            found = read()
            assert found == expected, found
            return True

        self.until(matches, repr(expected))

    def expect_ready(self, count: int) -> None:
        """Wait until there are exactly `count` Pods, and all are ready."""
        readiness = "--output=jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}"
        self.expect(lambda: self.kubectl("get", "pods", readiness).split(), ["True"] * count)

    def expect_answers(self, pod: str, url: str, options: str = "") -> None:
        """Wait for the first answer, after which no request may fail."""
        self.until(lambda: self.call(pod, url, 1, options)["200"], f"an answer from {url} to {pod or 'the node'}")
        assert self.call(pod, url, 10, options) == {"200": 10}, url

    def expect_refusals(self, pod: str, url: str) -> None:
        """Wait for the first refusal, after which no request may succeed. Without the mesh, policies have no effect."""
        if not self.is_meshed:
            return self.expect_answers(pod, url)
        self.until(lambda: not self.call(pod, url, 1)["200"], f"a refusal from {url} to {pod or 'the node'}")
        assert self.call(pod, url).keys() <= {"000", "403"}, url
        return None

    def lictor(self, *words: str, **options: Any) -> str:
        """Run a command on the server, with the management token."""
        token = base64.b64decode(self.kubernetes.get("secret", "lictor", "-n", "lictor")["data"]["token"]).decode()
        command = "lictor", *words, f"-token={token}"
        return self.kubernetes.kubectl("exec", "-i", "-n", "lictor", "lictor-server-0", "--", *command, **options)

    def count(self, destination: str, source: str = "", figures=("Requests", "Connections")) -> int:
        """Add up figures of `lictor stat`, for all pairs whose names begin with `source` and `destination`."""
        rows = json.loads(self.lictor("stat", f"-namespace={self.name}", "-since=1h", "-format=json"))
        rows = (row for row in rows if row["Source"].startswith(source) and row["Destination"].startswith(destination))
        return sum(row[figure] for row in rows for figure in figures)

    def expect_counted(self, destination: str, least: int, **options: Any) -> None:
        """In the mesh, wait until `count` has reached `least`."""
        if self.is_meshed:
            self.expect(lambda: min(self.count(destination, **options), least), least)

    def describe(self) -> str:
        """The Pods, their warnings and the ends of their logs."""
        logs = self.kubernetes.folder.glob(f"var/log/pods/{self.name}_*/*/*.log")
        ends = (f"--- {log}\n{log.read_text(errors='replace')[-1500:]}" for log in sorted(logs))
        return "\n".join((self.kubectl("get", "pods"), self.kubectl("events", "--types=Warning"), *ends))
