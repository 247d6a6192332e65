"""A sidecar whose registration's token is deleted or loses its rights, while its own stays valid."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.mesh import Mesh
from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.connect_proxy.echo import answers, echoing

ROOT = "10000000-0000-4000-8000-000000000001"


@pytest.mark.parametrize(("data_plane", "is_deleted"), [("envoy", False), ("host", True), ("built-in", True)])
def test_a_sidecar_still_learns_of_denials(tmp_path: Path, data_plane: str, is_deleted: bool) -> None:
    grpc, behind, upstream, first, second = free_ports(5)
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path / "agent", ["-dev"], {"acl": acl, "ports": {"grpc": grpc}})

    def put(path: str, body: Any, token: str = ROOT) -> Any:
        return agent.json("PUT", f"/v1/{path}?token={token}", body)

    def decide(action: str) -> None:
        put("config", {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": action}]})

    with ExitStack() as stack:
        agent.start()
        stack.callback(agent.stop)
        operator = agent.until(lambda: put("acl/token", {"Policies": [{"Name": "global-management"}]}))
        put("acl/policy", {"Name": "host", "Rules": 'agent_prefix "" { policy = "read" }'})
        own = put("acl/token", {"ServiceIdentities": [{"ServiceName": "db"}], "Policies": [{"Name": "host"}]})
        db = {"Name": "db", "Port": behind, "Connect": {"SidecarService": {"Port": first}}}
        put("agent/service/register", db, operator["SecretID"])
        sidecar = {"Port": second, "Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": upstream}]}}
        put("agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": sidecar}})
        decide("allow")
        stack.enter_context(echoing(behind))
        stack.enter_context(agent.running("connect", "proxy", "-sidecar-for=web", f"-token={ROOT}"))
        flags = "-host" if data_plane == "host" else "-sidecar-for=db", f"-token={own['SecretID']}"
        if data_plane == "built-in":
            stack.enter_context(agent.running("connect", "proxy", *flags))
        else:
            stack.enter_context(Mesh(agent, tmp_path / "mesh")).envoy("db", *flags)
        until(lambda: answers(upstream))

        agent.json("DELETE" if is_deleted else "PUT", f"/v1/acl/token/{operator['AccessorID']}?token={ROOT}", {})
        decide("deny")
        until(lambda: not answers(upstream))
        decide("allow")
        until(lambda: answers(upstream))
