"""The document of a built-in proxy, as each release's agents write it and its proxies read it."""

from typing import Any

import msgspec
import pytest

from mesh.snapshot.compat import compose_document, parse_snapshot
from mesh.snapshot.parts import Snapshot
from tests.mesh.snapshot.world import TAIL, TRUST, World

FIRST: dict[str, Any] = {
    "proxy_id": "web-sidecar-proxy",
    "service": "web",
    "datacenter": "dc1",
    "trust_domain": TRUST,
    "leaf": {"certificate": "c", "private_key": "k", "valid_before": 1e10, "uri": "spiffe://web"},
    "roots": ["root", "intermediate"],
    "public": {
        "bind_address": "10.0.0.1",
        "bind_port": 21000,
        "local_address": "127.0.0.1",
        "local_port": 8080,
        "local_socket": "",
        "protocol": "tcp",
        "connect_timeout": 2.0,
    },
    "rules": [{"source": "api", "allow": True}, {"source": "*", "allow": False}],
    "default_allow": True,
    "upstreams": [
        {
            "name": "db",
            "bind_address": "127.0.0.1",
            "bind_port": 5000,
            "sni": f"db.{TAIL}",
            "identities": [f"spiffe://{TRUST}/ns/default/dc/dc1/svc/db"],
            "endpoints": [{"address": "10.0.0.2", "port": 21000, "weight": 3}],
            "protocol": "tcp",
            "connect_timeout": 5.0,
        }
    ],
    "version": "0123456789abcdef",
}
"""As an agent of the first release writes it."""


def shown(snapshot: Snapshot) -> dict[str, Any]:
    """Return what a proxy of the first release reads.

    It ignores unknown fields, and requires all others except those that had defaults.
    """
    said: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(compose_document(snapshot, "v")))
    assert FIRST.keys() <= said.keys()
    for one in (said["public"], *said["upstreams"]):
        one.setdefault("protocol", "tcp")
    return {key: said[key] for key in FIRST}


def test_documents_of_the_first_release_keep_their_meaning() -> None:
    snapshot = parse_snapshot(msgspec.json.encode(FIRST))
    assert (snapshot.kind, snapshot.trust[0].roots) == ("connect-proxy", ("root", "intermediate"))
    assert shown(snapshot) == {**FIRST, "version": "v"}
    by_socket = {**FIRST, "public": {**FIRST["public"], "local_address": "127.0.0.1", "local_port": 0}}
    by_socket["public"]["local_socket"] = "/run/web.sock"
    assert shown(parse_snapshot(msgspec.json.encode(by_socket))) == {**by_socket, "version": "v"}


@pytest.mark.parametrize("said", [{}, {**FIRST, "roots": []}, {**FIRST, "leaf": None}, [], "x"])
def test_an_invalid_document_is_an_error(said: Any) -> None:
    with pytest.raises(msgspec.DecodeError):
        parse_snapshot(msgspec.json.encode(said))


async def compose(world: World, name: str, **proxy: Any) -> Snapshot:
    """The snapshot of a TCP-only proxy, as decoded from its document."""
    snapshot = await world.compose(await world.sidecar(name, "10.0.0.1", **proxy))
    assert parse_snapshot(msgspec.json.encode(compose_document(snapshot, "v"))) == snapshot
    return snapshot


async def test_the_first_release_reads_todays_snapshots() -> None:
    world = World()
    await world.sidecar("db", "10.0.0.2")
    await world.write(
        Kind="service-intentions",
        Name="web",
        Sources=[{"Name": "api", "Action": "allow"}, {"Name": "far", "Peer": "west", "Action": "allow"}],
    )
    await world.write(Kind="service-intentions", Name="*", Sources=[{"Name": "*", "Action": "deny"}])
    upstreams = [{"DestinationName": "db", "LocalBindPort": 5000}, {"DestinationName": "none", "LocalBindPort": 5001}]
    said = shown(await compose(world, "web", Upstreams=upstreams))
    assert said["roots"] == ["root"] and said["leaf"]["private_key"] == "key"
    assert said["rules"] == [{"source": "api", "allow": True}, {"source": "*", "allow": False}]
    assert (said["public"]["bind_port"], said["public"]["local_port"]) == (21000, 8080)
    db, none = said["upstreams"]
    assert (db["name"], db["bind_port"], db["sni"]) == ("db", 5000, f"db.{TAIL}")
    assert db["identities"] == [f"spiffe://{TRUST}/ns/default/dc/dc1/svc/db"]
    assert [(one["address"], one["port"]) for one in db["endpoints"]] == [("10.0.0.2", 21000)]
    assert (none["name"], none["endpoints"]) == ("none", [])


async def test_rules_that_the_first_release_cannot_evaluate_deny() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "api", "Permissions": [permission]}])
    world.reads_http = False
    said = shown(await compose(world, "web"))
    assert said["rules"] == [{"source": "api", "allow": False}]


async def test_the_first_release_calls_the_failover_target() -> None:
    world = World()
    await world.sidecar("db", "10.0.0.2", status="critical")
    await world.sidecar("spare", "10.0.0.3")
    await world.write(Kind="service-resolver", Name="db", Failover={"*": {"Service": "spare"}})
    world.reads_http = False
    said = shown(await compose(world, "web", Upstreams=[{"DestinationName": "db", "LocalBindPort": 5000}]))
    [called] = said["upstreams"]
    assert (called["name"], called["sni"]) == ("db", f"spare.{TAIL}")
    assert called["identities"] == [f"spiffe://{TRUST}/ns/default/dc/dc1/svc/spare"]
    assert [one["address"] for one in called["endpoints"]] == ["10.0.0.3"]
