"""A real Nomad beside an agent: `nomad setup consul`, then a job with two groups that call each other through sidecars.

Nomad logs in for each service and task with tokens that it signs, keeps templates fresh from keys, registers services
and checks, has `consul connect envoy` write its Envoys' bootstrap files, and deregisters everything again.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.netns import Island
from tests.support.process import LICTOR, Agent
from tests.support.tools import lacking, need_program
from tests.support.waiting import until

ROOT = "11111111-2222-3333-4444-555555555555"
HOST = "10.9.0.1"
PLUGINS = ("/usr/lib/cni", "/opt/cni/bin")
TIMEOUT = 120
CLOUDS = "env_aws,env_azure,env_digitalocean,env_gce"
"""The fingerprinters that would query a cloud's metadata service."""

JOB = """
job "shop" {
  group "back" {
    network { mode = "bridge" }
    service {
      name = "back"
      port = "7000"
      connect {
        sidecar_service {}
        ENVOY
      }
    }
    task "server" {
      driver = "raw_exec"
      consul {}
      config {
        command = "PYTHON"
        args = ["-m", "http.server", "7000", "--bind", "127.0.0.1", "--directory", "local"]
      }
      template {
        data = "{{ key \\"shop/greeting\\" }}"
        destination = "local/index.html"
        change_mode = "noop"
      }
    }
  }
  group "front" {
    network { mode = "bridge" }
    service {
      name = "front"
      port = "7001"
      connect {
        sidecar_service {
          proxy {
            upstreams {
              destination_name = "back"
              local_bind_port = 8080
            }
          }
        }
        ENVOY
      }
    }
    task "caller" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args = ["-c", "while sleep 0.5; do curl -s -m 3 http://$NOMAD_UPSTREAM_ADDR_back/ || echo refused; echo; done"]
      }
    }
  }
}
"""
# Envoys usually run in containers, where the allocation directory is under the working directory.
ENVOY = """
        sidecar_task {
          driver = "raw_exec"
          config {
            command = "/bin/sh"
            args = ["-c", "ln -sf $NOMAD_ALLOC_DIR alloc; exec PROGRAM -c $NOMAD_SECRETS_DIR/envoy_bootstrap.json --concurrency 1 --disable-hot-restart"]
          }
        }
"""  # noqa: E501

PLAIN_JOB = """
job "shop" {
  group "back" {
    task "server" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args = ["600"]
      }
      service {
        name = "back"
        check {
          type = "script"
          command = "/bin/true"
          interval = "1s"
          timeout = "10s"
        }
      }
    }
  }
}
"""
TEAM = "11111111-2222-3333-4444-666666666666"


class Host:
    """A host with an address of its own, an agent and a Nomad that is server and client."""

    def __init__(self, folder: Path, nomad: str, plugins: str) -> None:
        self.folder = folder
        self.nomad = nomad
        commands = folder / "bin"
        commands.mkdir()
        consul = commands / "consul"
        consul.symlink_to(LICTOR)
        self.environment = {
            **os.environ,
            "PATH": f"{commands}:{os.environ['PATH']}",
            "CONSUL_HTTP_TOKEN": ROOT,
            "NOMAD_ADDR": f"http://{HOST}:4646",
        }
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
        ports = {"http": 8500, "dns": 8600, "serf_lan": 8301, "server": 8300, "grpc": 8502}
        self.agent = Agent(folder / "agent", ["-dev"], {"acl": acl, "ports": ports}, HOST)
        self._client = {"cni_path": plugins, "network_interface": "eth0", "options": {"fingerprint.denylist": CLOUDS}}
        self.process: subprocess.Popen[bytes] | None = None

    def run(self, *words: str, check: bool = True) -> str:
        done = subprocess.run(
            [self.nomad, *words],
            env=self.environment,
            cwd=self.folder,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        assert not check or not done.returncode, done.stdout + done.stderr
        return done.stdout

    def start_nomad(self, **consul_settings: Any) -> None:
        """Start Nomad, and wait until its client is ready."""
        consul = {"address": "127.0.0.1:8500", "grpc_address": "127.0.0.1:8502", **consul_settings}
        settings = self.folder / "nomad.json"
        settings.write_text(json.dumps({"bind_addr": HOST, "consul": consul, "client": self._client}))
        words = [self.nomad, "agent", "-dev", f"-config={settings}"]
        with (self.folder / "nomad.log").open("wb") as log:
            # Neither the tasks' processes nor the mounts of their networks outlive this Nomad.
            own = ["unshare", "--mount", "--propagation", "private", "--pid", "--mount-proc", "--kill-child", "--"]
            self.process = subprocess.Popen(
                [*own, *words], env=self.environment, cwd=self.folder, stdout=log, stderr=log
            )
        self.until(lambda: "ready" in self.run("node", "status", check=False), "Nomad's client is ready")

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        return self.agent.json(method, f"{path}{'&' if '?' in path else '?'}token={ROOT}", body)

    def until(self, true: Any, what: str) -> Any:
        return until(
            true, TIMEOUT, what=what, logs=lambda: self.run("job", "status", "shop", check=False), interval=0.5
        )

    def said(self) -> str:
        """The responses to the caller's latest calls."""
        allocations = json.loads(self.run("job", "allocs", "-json", "shop"))
        front = next((one["ID"] for one in allocations if one["TaskGroup"] == "front"), "")
        return self.run("alloc", "logs", "-tail", "-n", "4", front, "caller", check=False)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    nomad, _ = need_program("nomad"), need_program("iptables")
    plugins = next((folder for folder in PLUGINS if (Path(folder) / "bridge").exists()), None)
    if plugins is None:
        lacking("needs the plug-ins for containers' networks (Debian: containernetworking-plugins)")
        raise AssertionError
    with Island() as island, island.inside():
        for words in (
            "link add eth0 type veth peer name away",
            "link set away up",
            f"addr add {HOST}/24 dev eth0",
            "link set eth0 up",
            "route add default via 10.9.0.254",
        ):
            subprocess.run(["ip", *words.split()], check=True, capture_output=True)
        one = Host(tmp_path, nomad, plugins)
        one.agent.start()
        try:
            one.agent.ready()
            yield one
        finally:
            if one.process is not None:
                one.process.send_signal(signal.SIGKILL)
                one.process.wait()
            one.agent.stop()


def test_services_of_a_job_call_each_other_through_the_mesh(host: Host) -> None:
    envoy = shutil.which("envoy", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}") or need_program("envoy")
    identity = {"aud": ["consul.io"], "ttl": "1h"}
    host.start_nomad(token=ROOT, service_identity=identity, task_identity=identity)
    host.run("setup", "consul", "-y", "-jwks-url", f"http://{HOST}:4646/.well-known/jwks.json")
    host.ask("PUT", "/v1/connect/intentions/exact?source=front&destination=back", {"Action": "allow"})
    host.ask("PUT", "/v1/kv/shop/greeting", "hello")
    job = JOB.replace("ENVOY", ENVOY).replace("PROGRAM", envoy).replace("PYTHON", sys.executable)
    (host.folder / "shop.hcl").write_text(job)
    host.run("job", "run", "-detach", "shop.hcl")

    host.until(lambda: "hello" in host.said(), "a call arrives")
    host.until(lambda: host.ask("GET", "/v1/health/connect/back?passing"), "the sidecar's checks pass")
    host.ask("PUT", "/v1/kv/shop/greeting", "changed")
    host.until(lambda: "changed" in host.said(), "the template follows its key")
    host.ask("DELETE", "/v1/connect/intentions/exact?source=front&destination=back")
    host.until(lambda: set(host.said().split()) == {"refused"}, "calls are refused without an intention")

    host.run("job", "stop", "-purge", "-detach", "shop")
    host.until(lambda: not {"front", "back"} & set(host.ask("GET", "/v1/catalog/services")), "the services are gone")
    host.until(lambda: len(host.ask("GET", "/v1/acl/tokens")) == 2, "their tokens are gone")


def test_the_token_of_a_namespace_puts_all_services_there(host: Host) -> None:
    shared = {"Name": "agents", "Rules": 'agent_prefix "" { policy = "read" }'}  # For Nomad to recognize the agent.
    host.until(lambda: host.ask("PUT", "/v1/acl/policy", shared), "ACLs are ready")
    host.ask("PUT", "/v1/namespace", {"Name": "team", "ACLs": {"PolicyDefaults": [{"Name": "agents"}]}})
    host.ask("PUT", "/v1/acl/token?ns=team", {"SecretID": TEAM, "Policies": [{"Name": "namespace-management"}]})
    host.environment["CONSUL_HTTP_TOKEN"] = TEAM
    host.start_nomad(token=TEAM)
    (host.folder / "shop.hcl").write_text(PLAIN_JOB)
    host.run("job", "run", "-detach", "shop.hcl")

    def checks() -> list[str]:
        return [check["Status"] for check in host.ask("GET", "/v1/health/checks/back?ns=team")]

    host.until(lambda: checks() == ["passing"], "the check passes")
    assert host.ask("GET", "/v1/catalog/services?ns=team").keys() == {"back", "nomad", "nomad-client"}
    assert host.ask("GET", "/v1/catalog/services").keys() == {"consul"}
    host.run("job", "stop", "-purge", "-detach", "shop")
    host.until(lambda: "back" not in host.ask("GET", "/v1/catalog/services?ns=team"), "the service is gone")
