"""envconsul runs a program with environment variables from lictor's keys and services, and again when they change."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.support.process import dev_agent
from tests.support.tools import need_installed
from tests.system.clients.fetch import run

SCRIPT = 'env | sort > "$TARGET.new"; mv "$TARGET.new" "$TARGET"; exec sleep 300'


def test_environment_variables_track_changes(tmp_path: Path) -> None:
    program = need_installed("envconsul")
    with dev_agent(tmp_path / "agent") as agent:
        for key, value in (("app/limit", b"10"), ("app/db/host", b"a"), ("common/limit", b"5")):
            agent.json("PUT", f"/v1/kv/{key}", value)
        agent.json("PUT", "/v1/agent/service/register", {"ID": "web-1", "Name": "web", "Port": 81, "Tags": ["v1"]})
        agent.until(lambda: agent.json("GET", "/v1/health/service/web?passing"))
        address = f"-consul-addr=127.0.0.1:{agent.ports['http']}"
        once = run(
            [program, address, "-once", "-pristine", "-upcase", "-prefix=common", "-prefix=app", "env"],
            tmp_path,
            {},
            60,
        )
        assert once.returncode == 0, once.stdout
        assert {"LIMIT=10", "DB/HOST=a"} <= set(once.stdout.splitlines())

        target = tmp_path / "variables"
        config = tmp_path / "config.json"
        config.write_text(json.dumps({"prefix": [{"path": "app"}], "service": [{"query": "web"}]}))
        command = [program, address, f"-config={config}", "-sanitize", "-upcase", "sh", "-c", SCRIPT]
        with (tmp_path / "log").open("wb") as log:
            process = subprocess.Popen(
                command, env={"TARGET": str(target), "PATH": "/usr/bin:/bin"}, stdout=log, stderr=log
            )

        def has(*lines: str) -> bool:
            assert process.poll() is None, (tmp_path / "log").read_text()[-3000:]
            return target.exists() and set(lines) <= set(target.read_text().splitlines())

        try:
            agent.until(lambda: has("LIMIT=10", "DB_HOST=a", "WEB_ID=web-1", "WEB_PORT=81"))
            agent.json("PUT", "/v1/kv/app/limit", b"11")
            agent.until(lambda: has("LIMIT=11"))
            agent.json("PUT", "/v1/agent/service/register", {"ID": "web-1", "Name": "web", "Port": 82})
            agent.until(lambda: has("LIMIT=11", "WEB_PORT=82"))
        finally:
            process.terminate()
            process.wait(60)
