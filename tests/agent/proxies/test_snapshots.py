"""The snapshot that an agent gives to the built-in proxy, with settings that were not validated at registration."""

import time
from pathlib import Path
from typing import Any

import msgspec

from mesh.snapshot.parts import Snapshot
from tests.support.process import Agent, dev_agent

PATH = "/v1/agent/connect/proxy-state/proxy"


def register(agent: Agent, settings: Any, upstream: Any) -> None:
    proxy = {
        "DestinationServiceName": "web",
        "LocalServicePort": 1,
        "Config": settings,
        "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9, "Config": upstream}],
    }
    body = {"Name": "proxy", "Kind": "connect-proxy", "Port": 20001, "Address": "10.0.0.1", "Proxy": proxy}
    agent.json("PUT", "/v1/agent/service/register", body)


def until_given(agent: Agent, wanted: tuple[str, int, float]) -> None:
    """Wait until the listener for the mesh has this address and port, and the upstream this time-out."""
    deadline = time.monotonic() + 60
    while True:
        found = msgspec.convert(agent.json("GET", f"{PATH}?wait=10s"), Snapshot)
        listener, cluster = found.listeners[0], found.clusters[-1]
        seen = listener.address, listener.port, cluster.connect_timeout
        if seen == wanted:
            return
        assert time.monotonic() < deadline, seen
        time.sleep(0.05)


def test_settings_that_make_no_sense_are_left_out(tmp_path: Path) -> None:
    with dev_agent(tmp_path, connect={"enabled": True}) as agent:
        agent.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1})
        given = {"bind_port": "20002", "bind_address": "10.0.0.2"}, {"connect_timeout_ms": "2000"}
        for nonsense in ("x", [1], {}, 10**30):
            register(agent, *given)
            until_given(agent, ("10.0.0.2", 20002, 2.0))
            register(agent, {"bind_port": nonsense, "bind_address": [1]}, {"connect_timeout_ms": nonsense})
            until_given(agent, ("10.0.0.1", 20001, 5.0))
