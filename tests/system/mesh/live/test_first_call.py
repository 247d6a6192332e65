"""A call through two real Envoys, on free ports of the loopback, so that it needs no privileges."""

from pathlib import Path

import pytest

from tests.support.mesh import Mesh, ask
from tests.support.process import dev_agent, free_ports
from tests.support.waiting import until


@pytest.mark.smoke
def test_a_call_arrives_unless_an_intention_denies_its_path(tmp_path: Path) -> None:
    grpc, port = free_ports(2)
    with dev_agent(tmp_path / "agent", ports={"grpc": grpc}) as agent, Mesh(agent, tmp_path / "mesh") as mesh:
        agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        mesh.service("web")
        mesh.service("shop", proxy={"Upstreams": [{"DestinationName": "web", "LocalBindPort": port}]})
        until(lambda: ask(port, "/admin") == (200, "web"))

        permissions = [
            {"Action": action, "HTTP": {"PathPrefix": path}} for action, path in (("deny", "/admin"), ("allow", "/"))
        ]
        sources = [{"Name": "shop", "Permissions": permissions}]
        agent.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "web", "Sources": sources})
        until(lambda: ask(port, "/admin")[0] == 403)
        assert ask(port, "/") == (200, "web")
