"""A control plane with real nodes: the kubelet, containerd, kube-proxy and CoreDNS."""

import contextlib
import json
import os
import resource
import shutil
import signal
import subprocess
import threading
from pathlib import Path
from typing import NamedTuple

from tests.support.containers.enclosure import enclosure, need_enclosure
from tests.support.kubernetes.control_plane import BRIDGE, HOST, ControlPlane
from tests.support.netns import Island
from tests.support.tools import need_program

NODE = "n1"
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
metadata: {name: NAME}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: PATH}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
"""


def need_real_node() -> None:
    """Skip unless this machine can run one."""
    need_enclosure()
    for program in ("kubelet", "kube-proxy", "kube-scheduler", "coredns", "containerd", "ctr", "runc", "iptables"):
        need_program(program)
    need_program(f"{_PLUGINS}/ptp")


class _Machine(NamedTuple):
    """A node that is switched on. Its Pods have the addresses 10.244.NUMBER.0/24."""

    number: int
    address: str
    folder: Path
    island: Island
    enclosure: tuple[str, ...]

    @property
    def name(self) -> str:
        return f"n{self.number}"


class _RealControlPlane(ControlPlane):
    """What a cluster needs for any number of real nodes, which have the images of an archive."""

    api_flags = ("--kubelet-preferred-address-types=InternalIP",)

    def __init__(self, folder: Path, archive: Path) -> None:
        need_real_node()
        super().__init__(folder, None)
        self._archive = archive
        self._machines: dict[str, _Machine] = {}

    def load(self, archive: Path) -> None:
        """Import images on all nodes; they replace those of the same names."""
        for machine in self._machines.values():
            self._run_ctr(machine, "images", "import", archive)

    def _run_ctr(self, machine: _Machine, *words: str | Path) -> str:
        command = [*machine.enclosure, "ctr", "--connect-timeout=2m", "--namespace=k8s.io", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{done.stderr}\n{self.logs(f'{machine.name}-containerd')}"
        return done.stdout

    def _start_services(self) -> None:
        (self.folder / "Corefile").write_text(_COREDNS)
        self._start("scheduler", "kube-scheduler", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
        self._start("coredns", "coredns")

    def _add_volume(self, name: str, path: Path | str) -> None:
        self.apply(_VOLUME.replace("NAME", name).replace("PATH", str(path)))

    def _boot(self, machine: _Machine, pod_network: str) -> None:
        """Start a node's programs, and wait until it is ready. Calls from outside `pod_network` are masqueraded."""
        folder, is_new = machine.folder, not (machine.folder / "kubelet.json").exists()
        addresses = {"type": "host-local", "routes": [{"dst": "0.0.0.0/0"}]}
        addresses["ranges"] = [[{"subnet": f"10.244.{machine.number}.0/24"}]]
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        (folder / "run/cni").mkdir()
        (folder / "run/cni/pods.conflist").write_text(json.dumps(network))
        (folder / "containerd.toml").write_text(_CONTAINERD)
        (folder / "kubelet.json").write_text(json.dumps(_KUBELET))
        self._machines[machine.name] = machine

        def start(program: str, *flags: str) -> None:
            self._start(f"{machine.name}-{program}", *machine.enclosure, program, *flags, island=machine.island)

        start("containerd", "--config=containerd.toml")
        # `ctr` waits for the socket to exist, but fails if that does not listen yet.
        self.until(lambda: self._run_ctr(machine, "version"), "containerd answers")
        if is_new:
            self._run_ctr(machine, "images", "import", self._archive)
        access = f"--kubeconfig={self.kubeconfig}", f"--hostname-override={machine.name}"
        start("kubelet", *access, "--config=kubelet.json", f"--node-ip={machine.address}")
        self.until(lambda: " Ready" in self.kubectl("get", "node", machine.name), f"{machine.name} is ready")
        start("kube-proxy", *access, f"--cluster-cidr={pod_network}", "--conntrack-max-per-core=0", "--oom-score-adj=0")


class RealNode(_RealControlPlane):
    """A cluster of one node in the control plane's network, with one persistent volume; a context manager."""

    container_logs = "var/log/pods/*/*/*.log"

    def _start_nodes(self, undo: contextlib.ExitStack) -> None:
        undo.callback(shutil.rmtree, self.folder / "var/lib", ignore_errors=True)
        machine = _Machine(1, HOST, self.folder, self.island, undo.enter_context(enclosure(self.folder)))
        (self.folder / "var/lib/disk").mkdir()
        self._start_services()
        self._boot(machine, "10.244.1.0/24")
        self.kubectl("taint", "node", NODE, "node.kubernetes.io/not-ready-")  # Its controller does not run.
        self._add_volume("disk", "/var/lib/disk")


class RealCluster(_RealControlPlane):
    """A cluster of three nodes, each with a network of its own and in a zone of its own; a context manager.

    A node that loses its power becomes `NotReady`. Every node can mount the persistent volumes, like a cloud's disks.
    """

    api_flags = (*_RealControlPlane.api_flags, "--enable-aggregator-routing")  # No kube-proxy runs beside it.
    manager_flags = ()
    container_logs = "n*/var/log/pods/lictor_*/*/*.log"
    _NUMBERS, _VOLUMES = (1, 2, 3), 16

    def _start_nodes(self, undo: contextlib.ExitStack) -> None:
        self._power: dict[str, contextlib.ExitStack] = {}
        self._start_services()
        _configure(self.island, *_route_to(self._NUMBERS, BRIDGE))
        for number in self._NUMBERS:
            undo.callback(shutil.rmtree, self.folder / f"n{number}/var/lib", ignore_errors=True)
            undo.callback(self.switch_off, f"n{number}")
            self.switch_on(f"n{number}")
            self.kubectl("label", "node", f"n{number}", f"topology.kubernetes.io/zone=zone-{number}")
        for number in range(self._VOLUMES):
            (path := self.folder / f"disks/{number}").mkdir(parents=True)
            self._add_volume(f"disk-{number}", path)

    def switch_on(self, name: str) -> None:
        """Boot a node. Its /var/lib outlives it, and its /run does not."""
        number, folder = int(name.removeprefix("n")), self.folder / name
        power = self._power[name] = contextlib.ExitStack()
        shutil.rmtree(folder / "run", ignore_errors=True)
        folder.mkdir(exist_ok=True)
        island = power.enter_context(Island())
        with self.island.inside():
            hub = os.open(f"/proc/self/task/{threading.get_native_id()}/ns/net", os.O_RDONLY)
        try:
            cable = (
                f"link add eth0 address {_mac(number)} type veth peer name {name} netns /proc/{os.getpid()}/fd/{hub}"
            )
            _configure(island, cable)
        finally:
            os.close(hub)
        _configure(self.island, f"link set {name} master {BRIDGE} up")
        others = tuple(other for other in self._NUMBERS if other != number)
        own = f"addr add {_address(number)}/24 dev eth0", "link set eth0 up", f"route add default via {HOST}"
        _configure(island, *own, *_route_to(others, "eth0"))
        with island.inside():
            subprocess.run(["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)
        machine = _Machine(number, _address(number), folder, island, power.enter_context(enclosure(folder)))
        self._boot(machine, "10.244.0.0/16")

    def switch_off(self, name: str) -> None:
        """Cut a node's power. The cable goes first, so that nobody is told."""
        if (power := self._power.pop(name, None)) is None:
            return
        with power:
            self._machines.pop(name, None)
            _configure(self.island, f"link delete {name}")
            for process in [process for process in self._processes if process.startswith(f"{name}-")]:
                self.stop(process, signal.SIGKILL)


def _address(number: int) -> str:
    return f"10.244.0.1{number}"


def _mac(number: int) -> str:
    return f"02:00:00:00:00:1{number}"


def _route_to(numbers: tuple[int, ...], device: str) -> list[str]:
    """The commands that lead to the Pods of nodes. With fixed neighbours a dead node is silent, as in a cloud."""
    neighbours = [f"neigh add {_address(number)} lladdr {_mac(number)} dev {device}" for number in numbers]
    return [*neighbours, *(f"route add 10.244.{number}.0/24 via {_address(number)}" for number in numbers)]


def _configure(island: Island, *commands: str) -> None:
    with island.inside():
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
