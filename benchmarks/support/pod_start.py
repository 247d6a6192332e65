"""The CPU time in a Pod until it is ready, on a real node with an empty mesh."""

import statistics
import subprocess
import tempfile
from pathlib import Path

from benchmarks.support.measure import Figure
from eventloop.launcher import COMMAND_LINE, compose_command
from tests.support.containers.enclosure import list_own_cgroups
from tests.support.kubernetes.images import LICTOR_IMAGE, make_small_images, write_archive
from tests.support.kubernetes.real_node import RealNode, need_real_node
from tests.support.waiting import until
from tests.system.kubernetes.installation import rolled_out
from tests.system.kubernetes.workloads.namespace import DEADLINE, Namespace

PODS = 5


def _start_pod(namespace: Namespace, name: str) -> float:
    """Start a Pod whose own container sleeps; returns the CPU seconds of its cgroup once it is ready.

    That includes the ended containers, and what the container runtime does inside each.
    """

    def is_ready() -> bool:
        conditions = namespace.get("pod", name)["status"].get("conditions", ())
        return any((item["type"], item["status"]) == ("Ready", "True") for item in conditions)

    namespace.add_client(name)
    until(is_ready, DEADLINE, what=f"{name} is ready", logs=namespace.describe, interval=0.25)
    uid = namespace.get("pod", name)["metadata"]["uid"]
    (usage,) = (path for cgroup in list_own_cgroups() for path in cgroup.glob(f"*/kubepods/*/pod{uid}/cpuacct.usage"))
    seconds = int(usage.read_text()) / 1e9
    namespace.kubectl("delete", "pod", name, "--grace-period=1")
    return seconds


def measure_pod_start(count: int = PODS) -> Figure:
    """Return the median of some Pods with a transparent sidecar, beside that of Pods without a proxy."""
    need_real_node()
    flags = (f"-image={LICTOR_IMAGE}", "-replace=istio", "-servers=1", "-controllers=1")
    manifests = subprocess.check_output(compose_command(COMMAND_LINE, "kubernetes", "manifests", *flags), text=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with RealNode(folder, write_archive(folder / "images.tar", make_small_images(folder))) as node:
            node.apply(manifests)
            rolled_out(node, "statefulset", "lictor-server", "lictor")
            rolled_out(node, "deployment", "lictor-controller", "lictor")
            medians = []
            for mode in ("sidecar", "plain"):
                with Namespace(node, mode, mode) as namespace:
                    medians.append(statistics.median(_start_pod(namespace, f"pod-{n}") for n in range(count)))
    name = "CPU in a Pod until it is ready, in an empty mesh"
    return Figure(name, medians[0], "s", medians[1], "without a proxy", "1.2 s")
