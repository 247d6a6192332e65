"""Settings of routes and API gateways that would have no effect, or that a proxy would refuse, are refused by name."""

from typing import Any

import pytest

from model.compat.newer_fields import newer_fields
from model.errors import RpcError
from model.parsers.config_entry_input import parse_entry
from tests.mesh.snapshot.world import World

OKTA = {"Providers": [{"Name": "okta"}]}
TLS = {"SNI": "web.example"}


def listener(protocol: str = "http", **fields: Any) -> dict[str, Any]:
    return {"Kind": "api-gateway", "Name": "g", "Listeners": [{"Name": "l", "Port": 1, "Protocol": protocol, **fields}]}


def rule(service: dict[str, Any] | None = None, **filters: Any) -> dict[str, Any]:
    rules = [{"Filters": filters, "Services": [{"Name": "web", **(service or {})}]}]
    return {"Kind": "http-route", "Name": "r", "Rules": rules}


def route(match: dict[str, Any], **destination: Any) -> dict[str, Any]:
    return {"Kind": "service-router", "Name": "web", "Routes": [{"Match": match, "Destination": destination}]}


def udp(**service: Any) -> dict[str, Any]:
    return {"Kind": "tcp-route", "Name": "r", "Protocol": "udp", "Services": [{"Name": "dns", **service}]}


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (listener("tcp", Override={"JWT": OKTA}), "Override.JWT needs a listener for HTTP"),
        (listener(Default={"JWT": {"Providers": [{}]}}), r"Default.JWT.Providers\[0\]: Name is required"),
        (listener(TLS={"ClientValidation": {}}), "needs a listener that terminates TLS"),
        (listener(TLS={"Certificates": [{"Name": "c"}], "ClientValidation": {}}), "must be certificates"),
        (listener("udp", Hostname="a.b"), "not supported when using UDP"),
        ({**listener(), "ClientCertificate": {"Kind": "secret", "Name": "c"}}, "unsupported certificate kind"),
        (rule(JWT={"Providers": [{"Name": "okta", "VerifyClaims": [{"Value": "x"}]}]}), "needs a Path"),
        (rule({"Filters": {"JWT": OKTA}}), "has a JWT, which has an effect only in the Filters of the rule"),
        (rule({"TLS": TLS}), "TLS is for services that are Outside"),
        (rule({"Outside": True, "TLS": {}}), "SNI must be a valid DNS hostname"),
        (rule({"Outside": True, "TLS": {**TLS, "CACertificates": "x"}}), "must be certificates"),
        (rule({"Outside": True, "TLS": {**TLS, "SubjectAltNames": ["a b"]}}), "neither a DNS hostname nor a URI"),
        (rule(Fault={}), "Fault needs a Delay"),
        (rule(Fault={"Status": 99}), "Status must be from 200"),
        (rule(Fault={"Status": 500, "StatusPercent": 101}), "must be from 0 to 100"),
        (rule(SessionPersistence={}), "either a Cookie or a Header"),
        (rule(SessionPersistence={"Cookie": "a;b"}), "not the name of a cookie"),
        (rule(SessionPersistence={"Header": "h", "Lifetime": "1h"}), "Lifetime is for a Cookie"),
        (rule(RetryFilter={"Backoff": "1s"}), "needs NumRetries"),
        (udp(), "its Services must be Outside"),
        (route({"Port": "admin", "DialedPort": 80}), "cannot be set with Port"),
        (route({"Port": "db"}), 'has routes for port "db", but that has protocol "tcp"'),
        (route({}, Port="db"), "inconsistent protocols"),
    ],
)
async def test_a_wrong_setting_is_refused(entry: dict[str, Any], reason: str) -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http", Ports=[{"Name": "db", "Protocol": "tcp"}])
    with pytest.raises(RpcError, match=reason):
        await world.write(**entry)


@pytest.mark.parametrize(
    "entry",
    [
        listener(Default={"JWT": OKTA}),
        listener(Override={"JWT": OKTA}),
        listener(TLS={"ClientValidation": {}}),
        listener("udp"),
        rule(JWT=OKTA),
        rule({"TLS": TLS}),
        udp(),
        route({"Port": "admin"}),
        route({}, Fault={"Status": 500}),
    ],
)
def test_new_security_and_routing_fields_require_log_format_5(entry: dict[str, Any]) -> None:
    assert [field.log_format for field in newer_fields(parse_entry(entry))] == [5]


async def test_a_missing_provider_shows_in_the_status_and_the_route_stays_bound() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(**listener(Default={"JWT": OKTA}))
    await world.write(**rule(JWT=OKTA), Parents=[{"Name": "g"}])

    async def failing() -> set[str]:
        await world.bind()
        entries = [row for row in world.server.store.config_entries.list_kind()[0] if hasattr(row, "status")]
        return {item.reason for row in entries for item in row.status.conditions if item.status == "False"}

    assert await failing() == {"InvalidJWTProviderRef", "JWTProvidersNotFound", "NoConflict"}
    await world.write(Kind="jwt-provider", Name="okta", JSONWebKeySet={"Local": {"Filename": "/keys"}})
    assert await failing() == {"NoConflict"}
