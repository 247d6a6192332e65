"""A control plane with one real node: the kubelet, containerd, kube-proxy and CoreDNS."""

import contextlib
import json
import resource
import shutil
import subprocess
from pathlib import Path

from tests.support.containers.enclosure import enclosure, need_enclosure
from tests.support.kubernetes.control_plane import HOST, ControlPlane
from tests.support.tools import need_program

NODE = "n1"
PODS = "10.244.1.0/24"
PAUSE = "localhost/pause:latest"
"""The image that holds a Pod's namespaces; it must be in the node's archive."""
_PLUGINS = "/usr/lib/cni"
_CONTAINERD = f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "{_PLUGINS}", conf_dir = "/run/cni" }}
"""
_ADDRESSES = {"type": "host-local", "routes": [{"dst": "0.0.0.0/0"}], "ranges": [[{"subnet": PODS}]]}
_NETWORK = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": _ADDRESSES}]}
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [HOST],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    # However full the machine's disk is, Pods and images stay.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    "localStorageCapacityIsolation": False,
}
_COREDNS = f". {{\nbind {HOST}\nkubernetes cluster.local {{\nkubeconfig kubeconfig test\n}}\n}}\n"
_VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/disk}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
"""


def need_real_node() -> None:
    """Skip unless this machine can run one."""
    need_enclosure()
    for program in ("kubelet", "kube-proxy", "kube-scheduler", "coredns", "containerd", "ctr", "runc", "iptables"):
        need_program(program)
    need_program(f"{_PLUGINS}/ptp")


class RealNode(ControlPlane):
    """A cluster of one node, with one persistent volume and the images of an archive; a context manager."""

    api_flags = ("--kubelet-preferred-address-types=InternalIP",)
    container_logs = "var/log/pods/*/*/*.log"

    def __init__(self, folder: Path, archive: Path) -> None:
        need_real_node()
        super().__init__(folder, None)
        self._archive = archive

    def load(self, archive: Path) -> None:
        """Import images; they replace those of the same names."""
        self._run_ctr("images", "import", archive)

    def _run_ctr(self, *words: str | Path) -> str:
        command = [*self._enclosure, "ctr", "--connect-timeout=2m", "--namespace=k8s.io", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{done.stderr}\n{self.logs('containerd')}"
        return done.stdout

    def _start_nodes(self, undo: contextlib.ExitStack) -> None:
        undo.callback(shutil.rmtree, self.folder / "var/lib", ignore_errors=True)
        node = self._enclosure = undo.enter_context(enclosure(self.folder))
        for path in ("run/cni", "var/lib/disk"):
            (self.folder / path).mkdir()
        (self.folder / "run/cni/pods.conflist").write_text(json.dumps(_NETWORK))
        (self.folder / "containerd.toml").write_text(_CONTAINERD)
        (self.folder / "kubelet.json").write_text(json.dumps(_KUBELET))
        (self.folder / "Corefile").write_text(_COREDNS)

        access, name = "--kubeconfig=kubeconfig", f"--hostname-override={NODE}"
        self._start("containerd", *node, "containerd", "--config=containerd.toml")
        self._start("scheduler", "kube-scheduler", access, "--leader-elect=false", "--secure-port=0")
        self._start("coredns", "coredns")
        # `ctr` waits for the socket to exist, but fails if that does not listen yet.
        self.until(lambda: self._run_ctr("version"), "containerd answers")
        self.load(self._archive)
        self._start("kubelet", *node, "kubelet", access, name, "--config=kubelet.json", f"--node-ip={HOST}")
        self.until(lambda: " Ready " in self.kubectl("get", "node", NODE), "the node is ready")
        unchanged = ("--conntrack-max-per-core=0", "--oom-score-adj=0")
        self._start("proxy", *node, "kube-proxy", access, name, f"--cluster-cidr={PODS}", *unchanged)
        self.kubectl("taint", "node", NODE, "node.kubernetes.io/not-ready-")  # Its controller does not run.
        self.apply(_VOLUME)
