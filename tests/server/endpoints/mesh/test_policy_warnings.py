"""The servers name the stored rules that admit more than they seem to."""

import json
from typing import Any

import pytest

from server.endpoints.mesh.policy_warnings import PolicyWarningLog
from tests.mesh.policies.entries import policy, rule
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.mesh.entries import entry

CLOSED = policy("closed", Egress={"OutboundPolicy": "registry-only"})
READS = [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]


@pytest.fixture
async def server() -> AclServer:
    server = await acl_server()
    await add_sidecar(server, "web")
    await add_sidecar(server, "api")
    await write(server, {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    return server


async def add_sidecar(server: AclServer, name: str, **meta: str) -> None:
    proxy = {"DestinationServiceName": name, "LocalServicePort": 80}
    service = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy, "Meta": meta}
    body = {"Datacenter": "dc1", "Node": "n", "Address": "10.0.0.1", "Service": service, "Token": ROOT}
    await server.call_wire("Catalog.Register", body)


async def write(server: AclServer, *entries: dict[str, Any]) -> None:
    for raw in entries:
        await server.call("ConfigEntry.Apply", op="upsert", entry=entry(**raw), token=ROOT)


async def list_texts(server: AclServer, token: str = ROOT) -> list[str]:
    reply = await server.call("ConfigEntry.PolicyWarnings", token=token)
    return [item.text for item in reply.warnings or ()]


def narrow(service: str = "web", **egress: str) -> dict[str, Any]:
    return policy("narrow", Selector={"Services": [service]}, Egress={"Hosts": ["./api"], **egress})


async def test_an_egress_that_drops_a_restriction_is_named_and_logged(
    server: AclServer, caplog: pytest.LogCaptureFixture
) -> None:
    await write(server, CLOSED, narrow())
    (text,) = await list_texts(server)
    assert text.startswith("workload-policy/narrow lets") and "workload-policy/closed" in text
    assert not await list_texts(server, token="")
    await PolicyWarningLog(server).run()
    assert text in caplog.text


@pytest.mark.parametrize(
    "entries",
    [
        (CLOSED, narrow(OutboundPolicy="allow-any")),
        (CLOSED, narrow(OutboundPolicy="registry-only")),
        (CLOSED, narrow("absent")),
        ({**CLOSED, "IsDefault": True}, narrow()),
        (CLOSED, narrow(), {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}}),
    ],
)
async def test_an_egress_that_is_closed_or_open_on_purpose_is_not(server: AclServer, entries: Any) -> None:
    await write(server, *entries)
    assert not await list_texts(server)


@pytest.mark.parametrize(
    ("destination", "source", "overridden"),
    [
        ("*", {"Name": "shop", "Action": "deny"}, "its denial for all services"),
        ("web", {"Name": "shop", "Permissions": READS}, "its intention's permissions"),
        ("web", {"Name": "other", "Permissions": READS}, ""),
        ("web", {"Name": "shop", "Action": "deny"}, ""),
        ("*", {"Name": "*", "Action": "deny"}, ""),
    ],
)
async def test_a_restriction_that_a_policy_overrides_is_named(
    server: AclServer, destination: str, source: dict[str, Any], overridden: str
) -> None:
    callers = rule({"source.service": "default/shop"})
    await write(server, policy("callers", "allow", callers, Selector={"Services": ["web"]}))
    await write(server, {"Kind": "service-intentions", "Name": destination, "Sources": [source]})
    expected = f"workload-policy/callers lets shop call web regardless of {overridden}"
    assert [text.startswith(expected) for text in await list_texts(server)] == [True] * bool(overridden)


async def test_a_service_that_gets_the_label_of_a_stored_document_is_named(server: AclServer) -> None:
    document = {
        "apiVersion": "security.istio.io/v1",
        "kind": "AuthorizationPolicy",
        "metadata": {"name": "nobody"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}},
    }
    body = json.dumps({"Documents": [{"Document": document}]}).encode()
    await server.call("ConfigEntry.ApplyDocuments", body=body, token=ROOT)
    assert not await list_texts(server)
    await add_sidecar(server, "web-admin", app="web")
    (text,) = await list_texts(server)
    assert "default/nobody applies only to the service web, not to web-admin" in text
