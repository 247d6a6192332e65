"""The image's support for HashiCorp's Helm chart: servers start with the chart's script and pass its probe."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

from tests.support.process import LICTOR, free_ports
from tests.support.tools import ROOT, need_program

PROBE = 'curl "http://127.0.0.1:$1/v1/status/leader" 2>/dev/null | grep -E \'".+"\''


def test_server_of_the_chart_becomes_ready(tmp_path: Path) -> None:
    need_program("curl")
    programs, config, data = (tmp_path / name for name in ("bin", "config", "data"))
    for folder in (programs, config, data):
        folder.mkdir()
    consul = programs / "consul"
    consul.symlink_to(LICTOR)
    http, grpc, gossip, server = free_ports(4)
    off = {"dns": -1, "serf_wan": -1, "grpc_tls": -1}
    (config / "server.json").write_text(
        json.dumps(
            {
                "bind_addr": "127.0.0.1",
                "bootstrap_expect": 1,
                "client_addr": "127.0.0.1",
                "connect": {"enabled": True},
                "limits": {"request_limits": {"mode": "disabled", "read_rate": -1, "write_rate": -1}},
                "ports": {"grpc": grpc, "serf_lan": gossip, "http": http, "server": server, **off},
                "retry_join": [f"127.0.0.1:{gossip}"],
                "server": True,
            }
        )
    )
    (config / "acl-config.json").write_text('{"acl": {"enabled": true, "default_policy": "deny"}}')
    (config / "central-config.json").write_text('{"enable_central_service_config": true}')
    words = ["consul", "agent", "-advertise=127.0.0.1", f"-config-dir={config}", f"-data-dir={data}", "-server"]
    environment = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}"}
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([ROOT / "deploy/docker-entrypoint.sh", *words], env=environment, stdout=log)
    try:
        deadline = time.monotonic() + 60
        while subprocess.run(["sh", "-ec", PROBE, "sh", str(http)], capture_output=True, check=False).returncode:
            assert process.poll() is None, (tmp_path / "log").read_text()
            assert time.monotonic() < deadline, (tmp_path / "log").read_text()
            time.sleep(0.2)
    finally:
        process.send_signal(signal.SIGTERM)  # It reaches the agent: no shell stands in between.
        code = process.wait(60)
    assert code in (0, 1), (tmp_path / "log").read_text()
