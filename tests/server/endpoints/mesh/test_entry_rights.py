"""Who may see and write which configuration entries."""

import pytest

from model.feature_gates import FULL_EXPORTS
from model.parsers.config_entry_input import parse_entry
from server.endpoints.mesh.entry_rights import can_read
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal


@pytest.mark.parametrize(
    ("rules", "seen"),
    [
        ("", ("mesh", "proxy-defaults")),
        (
            'service "web" { policy = "read" }',
            ("mesh", "proxy-defaults", "service-defaults", "service-intentions"),
        ),
        (
            'service "web" { policy = "write" intentions = "deny" }',
            ("jwt-provider", "mesh", "proxy-defaults", "service-defaults"),
        ),
        ('service "other" { policy = "write" }', ("jwt-provider", "mesh", "proxy-defaults")),
        ('mesh = "read"', ("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults")),
        ('operator = "read"', ("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults")),
    ],
)
async def test_rules_determine_which_kinds_are_readable(rules: str, seen: tuple[str, ...]) -> None:
    server = await acl_server()
    await server.policy("one", rules)
    authorizer = server.acl.authorizer((await server.token("one")).secret_id)
    kinds = (
        *("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults"),
        *("service-defaults", "service-intentions"),
    )
    assert tuple(kind for kind in kinds if can_read(authorizer, kind, "web")) == seen


@pytest.mark.parametrize(
    "entry",
    [
        {"Kind": "service-resolver", "Redirect": {"Service": "db"}},
        {"Kind": "service-splitter", "Splits": [{"Service": "db", "Weight": 100}]},
        {"Kind": "service-splitter", "Splits": [{"Service": "db", "Weight": 1}, {"Weight": 99}]},
        {"Kind": "service-router", "Routes": [{"Destination": {"Service": "db"}}]},
    ],
)
async def test_leading_peers_to_another_service_needs_permission_for_it(entry: dict) -> None:
    server = await acl_server()
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True, token=ROOT)
    await server.policy("web", 'service "web" { policy = "write" } service "db" { policy = "read" }')
    await server.policy("db", 'service "db" { policy = "write" }')

    async def write(token: str, **fields: object) -> None:
        await server.call("ConfigEntry.Apply", op="upsert", entry=parse_entry(fields), token=token)

    await write(ROOT, Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await write(
        ROOT, Kind="exported-services", Name="default", Services=[{"Name": "web", "Consumers": [{"Peer": "a"}]}]
    )
    assert 'would export "db"' in await refusal(write((await server.token("web")).secret_id, Name="web", **entry))
    await write((await server.token("web", "db")).secret_id, Name="web", **entry)


@pytest.mark.parametrize("datacenter", ["", "dc1"])
async def test_a_failover_behind_a_redirect_needs_the_same_permission(datacenter: str) -> None:
    server = await acl_server()
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True, token=ROOT)
    await server.policy("next", 'service "next" { policy = "write" } service "db" { policy = "read" }')

    async def write(token: str, **fields: object) -> None:
        await server.call("ConfigEntry.Apply", op="upsert", entry=parse_entry(fields), token=token)

    await write(ROOT, Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await write(
        ROOT, Kind="exported-services", Name="default", Services=[{"Name": "web", "Consumers": [{"Peer": "a"}]}]
    )
    await write(ROOT, Kind="service-resolver", Name="web", Redirect={"Service": "next", "Datacenter": datacenter})
    failover = {"Kind": "service-resolver", "Name": "next", "Failover": {"*": {"Service": "db"}}}
    assert 'would export "db"' in await refusal(write((await server.token("next")).secret_id, **failover))


async def test_deleting_a_splitter_must_not_uncover_a_target_for_peers() -> None:
    server = await acl_server()
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True, token=ROOT)
    await server.policy("team", 'service_prefix "web" { policy = "write" } service "db" { policy = "read" }')
    await server.policy("db", 'service "db" { policy = "write" }')
    team = (await server.token("team")).secret_id

    async def write(token: str, **fields: object) -> None:
        await server.call("ConfigEntry.Apply", op="upsert", entry=parse_entry(fields), token=token)

    async def delete_splitter(token: str) -> None:
        await server.call("ConfigEntry.Delete", op="delete", entry=parse_entry(splitter), token=token)

    await write(ROOT, Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await write(
        ROOT, Kind="exported-services", Name="default", Services=[{"Name": "web", "Consumers": [{"Peer": "a"}]}]
    )
    splitter = {"Kind": "service-splitter", "Name": "web-2", "Splits": [{"Service": "web-3", "Weight": 100}]}
    await write(team, **splitter)
    await write(team, Kind="service-resolver", Name="web-2", Failover={"*": {"Service": "db"}})
    await write(team, Kind="service-router", Name="web", Routes=[{"Destination": {"Service": "web-2"}}])
    assert 'would export "db"' in await refusal(delete_splitter(team))
    await delete_splitter((await server.token("team", "db")).secret_id)
