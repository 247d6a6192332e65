"""The services that the demo leaves running call each other, and one of them is faulty."""

import contextlib
import json
import signal
import subprocess
from pathlib import Path
from typing import Any

import psutil
import pytest

from agent.demo.cluster import Demo
from agent.demo.shop import start_shop
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError
from tests.support.netns import ports_of_its_own
from tests.support.process import LICTOR, dev_agent
from tests.support.waiting import until


async def test_without_envoy_the_faulty_service_has_an_instance_that_is_down(tmp_path: Path) -> None:
    with dev_agent(tmp_path) as agent:
        demo = Demo(tmp_path, agent.ports["http"])
        try:
            await start_shop(demo, has_envoy=False)
            upstreams = agent.json("GET", "/v1/agent/service/shop-sidecar-proxy")["Proxy"]["Upstreams"]
            port = next(upstream["LocalBindPort"] for upstream in upstreams if upstream["DestinationName"] == "store")

            def call_store() -> bytes:
                with contextlib.suppress(ExchangeError), send(Request("GET", f"http://127.0.0.1:{port}/"), 5) as reply:
                    return reply.read()
                return b""

            await demo.until("a success", lambda: call_store() == b"hello from store")
            assert [check["ServiceID"] for check in agent.json("GET", "/v1/health/state/critical")] == ["store-2"]
        finally:
            demo.stop()


def test_after_the_tour_only_one_service_is_faulty() -> None:
    pytest.importorskip("envoy", reason="needs lictor[envoy]")

    def read(path: str) -> Any:
        with send(Request("GET", f"http://127.0.0.1:8500/v1/{path}"), 30) as response:
            return json.loads(response.read())

    def find_failing() -> list[str]:
        rows = {row["Service"]: row for row in read("traffic/services?since=1m")}
        has_calls = rows["checkout"]["Requests"] >= 10
        return [name for name, row in rows.items() if row["Errors"]] if has_calls else []

    with ports_of_its_own(), subprocess.Popen([LICTOR, "demo"], stdout=subprocess.PIPE, text=True) as demo:
        try:
            assert any("Ctrl-C" in line for line in demo.stdout or ())
            assert read("health/state/critical") == [] and read("operator/autopilot/state")["FailureTolerance"] == 1
            assert until(find_failing) == ["store"]
        finally:
            demo.terminate()


def test_closing_the_terminal_ends_the_demos_processes() -> None:
    command = ["env", "--default-signal=HUP", LICTOR, "demo"]
    with ports_of_its_own(), subprocess.Popen(command, stdout=subprocess.DEVNULL) as demo:
        try:
            children = until(psutil.Process(demo.pid).children)
        finally:
            demo.send_signal(signal.SIGHUP)
    assert [child for child in children if child.is_running()] == []
