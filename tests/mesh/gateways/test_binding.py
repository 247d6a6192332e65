"""Which routes and certificates are in force at API gateways, and what their status says."""

from typing import Any

import pytest

from mesh.gateways.binding import bind
from model.go.time import GoTime
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    BoundAPIGatewayConfigEntry,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
    ResourceReference,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.routing import ServiceRouterConfigEntry

NOW = GoTime.from_unix(1_000_000)
LATER = GoTime.from_unix(2_000_000)


class Entries:
    """Entries as the controller leaves them."""

    def __init__(self, *entries: Any) -> None:
        self.rows = {(entry.kind, entry.name): entry for entry in entries}

    def bind(self, now: GoTime = NOW) -> int:
        """Returns how many entries changed."""
        changes = bind(self.rows.values(), lambda kind, name, namespace="": self.rows.get((kind, name)), now)
        for entry in changes.written:
            self.rows[entry.kind, entry.name] = entry
        for entry in changes.removed:
            del self.rows[entry.kind, entry.name]
        return len(changes.written) + len(changes.removed)

    @property
    def bound(self) -> BoundAPIGatewayConfigEntry:
        found = self.rows["bound-api-gateway", "gw"]
        assert isinstance(found, BoundAPIGatewayConfigEntry)
        return found


def gateway(*listeners: APIGatewayListener) -> APIGatewayConfigEntry:
    return APIGatewayConfigEntry("api-gateway", "gw", list(listeners))


def route(name: str, *parents: ResourceReference) -> TCPRouteConfigEntry:
    return TCPRouteConfigEntry("tcp-route", name, list(parents), [TCPService("db")])


DB = APIGatewayListener("db", "", 9000, "tcp")
PARENT = ResourceReference("api-gateway", "gw")


def test_a_route_is_bound_once_and_unbound_when_deleted() -> None:
    entries = Entries(gateway(DB), route("r", PARENT))
    assert entries.bind() == 3, "the gateway, the route, and what is bound"
    assert entries.bound.listeners is not None
    assert entries.bound.listeners[0].routes == [ResourceReference("tcp-route", "r")]
    assert entries.bind(LATER) == 0, "times of conditions that stay do not change"
    del entries.rows["tcp-route", "r"]
    entries.bind()
    assert entries.bound.listeners is not None and not entries.bound.listeners[0].routes
    assert entries.bound.services == {}
    del entries.rows["api-gateway", "gw"]
    entries.bind()
    assert not entries.rows


def test_defaults_without_a_protocol_fit_only_tcp_routes_that_were_not_refused_and_bypass_no_router() -> None:
    def list_bound() -> list[str]:
        entries.bind()
        return [item.name for listener in entries.bound.listeners or () for item in listener.routes or ()]

    common = ProxyConfigEntry(kind="proxy-defaults", name="global", config={"protocol": "http"})
    entries = Entries(gateway(DB), common, route("refused", PARENT))
    assert list_bound() == []
    entries.rows["service-defaults", "db"] = ServiceConfigEntry(kind="service-defaults", name="db")
    entries.rows["tcp-route", "new"] = route("new", PARENT)
    assert list_bound() == ["new"]
    entries.rows["service-router", "db"] = ServiceRouterConfigEntry(kind="service-router", name="db")
    assert list_bound() == []


def test_a_route_says_why_it_is_not_bound() -> None:
    lost = ResourceReference("api-gateway", "nosuch")
    elsewhere = ResourceReference("api-gateway", "gw", "nosuch")
    named = ResourceReference("api-gateway", "gw", "web")
    entries = Entries(gateway(APIGatewayListener("web", "", 80, "http")), route("r", PARENT, lost, elsewhere, named))
    entries.bind()
    conditions = entries.rows["tcp-route", "r"].status.conditions
    assert [one.message for one in conditions] == [
        "route is valid",
        "failed to bind route r to gateway gw with listener ''",
        "failed to bind route r to gateway gw with listener 'nosuch'",
        "failed to bind route r to gateway gw: listener web is not a tcp listener",
        "gateway was not found",
    ]


@pytest.mark.parametrize("listener", [DB, APIGatewayListener("web", "", 80, "http")])
def test_a_route_that_is_not_accepted_is_not_bound(listener: APIGatewayListener) -> None:
    entries = Entries(gateway(listener), TCPRouteConfigEntry("tcp-route", "r", [PARENT], []))
    entries.bind()
    accepted, bound = entries.rows["tcp-route", "r"].status.conditions
    assert (accepted.status, bound.status) == ("False", "False")
    assert bound.message == "failed to bind route to gateway gw: route has not been accepted"


def test_a_route_is_bound_where_a_listener_has_one_of_its_hosts() -> None:
    def listener(name: str, host: str) -> APIGatewayListener:
        return APIGatewayListener(name, host, 80, "http")

    def web(name: str, *hosts: str) -> HTTPRouteConfigEntry:
        return HTTPRouteConfigEntry(
            "http-route", name, [PARENT], [HTTPRouteRule(services=[HTTPService("web")])], list(hosts)
        )

    speaks_http = ServiceConfigEntry(kind="service-defaults", name="web", protocol="http")
    entries = Entries(
        gateway(listener("shop", "shop.example"), listener("all", "*.example")),
        *(speaks_http, web("one", "a.example"), web("none", "a.other"), web("any")),
    )
    entries.bind()
    bound = {listener.name: [one.name for one in listener.routes or ()] for listener in entries.bound.listeners or ()}
    assert bound == {"shop": ["any"], "all": ["any", "one"]}
    found = {name: entries.rows["http-route", name].status.conditions[1].status for name in ("one", "none", "any")}
    assert found == {"one": "True", "none": "False", "any": "True"}


def test_conditions_are_sorted_by_type_and_listener() -> None:
    entries = Entries(gateway(APIGatewayListener("b", "", 80, "tcp"), APIGatewayListener("a", "", 81, "tcp")))
    entries.bind()
    conditions = entries.rows["api-gateway", "gw"].status.conditions
    assert [(one.type, one.resource.section_name) for one in conditions] == [
        ("Accepted", ""),
        *(("Conflicted", "a"), ("Conflicted", "b"), ("ResolvedRefs", "a"), ("ResolvedRefs", "b")),
    ]


def test_tcp_listeners_carry_one_route() -> None:
    entries = Entries(gateway(DB), route("a", PARENT), route("b", PARENT))
    entries.bind()
    conflicts = [one for one in entries.rows["api-gateway", "gw"].status.conditions if one.type == "Conflicted"]
    assert [(one.status, one.reason) for one in conflicts] == [("True", "RouteConflict")]
