"""A shell with Docker's engine and Compose, in a network of its own."""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.support.containers.enclosure import enclosure
from tests.support.terminal import Terminal, type_until_seen
from tests.support.tools import need_program

_CONTAINERD = 'version = 2\ndisabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.grpc.v1.cri"]\n'
_DOCKERD = {
    "containerd": "/run/containerd/containerd.sock",
    "deprecated-key-path": "/run/docker-key.json",  # Otherwise in /etc.
    "default-ulimits": {"nofile": {"Name": "nofile", "Soft": 4096, "Hard": 4096}},
}


def need_docker() -> None:
    """Skip unless Docker and Compose are installed."""
    for program in ("dockerd", "docker", "docker-compose", "containerd", "ctr", "iptables"):
        need_program(program)


@contextlib.contextmanager
def docker_shell(folder: Path) -> Iterator[Terminal]:
    """Provide a shell in a folder. Its engine, images and containers end with the block."""
    need_docker()
    (folder / "containerd.toml").write_text(_CONTAINERD)
    (folder / "dockerd.json").write_text(json.dumps(_DOCKERD))
    (folder / ".docker/cli-plugins").mkdir(parents=True)
    (folder / ".docker/cli-plugins/docker-compose").symlink_to(need_program("docker-compose"))
    try:
        with enclosure(folder) as prefix, contextlib.closing(Terminal(folder, True, prefix)) as terminal:
            terminal.type("export DOCKER_HOST=unix:///run/docker.sock PATH=$PATH:/usr/sbin")
            terminal.type("containerd --config=containerd.toml </dev/null >containerd.log 2>&1 &")
            type_until_seen(terminal, "ctr version", "Server:")
            terminal.type("dockerd --config-file=dockerd.json </dev/null >dockerd.log 2>&1 &")
            type_until_seen(terminal, "docker info", "Server Version")
            yield terminal
    finally:
        shutil.rmtree(folder / "var/lib", ignore_errors=True)
