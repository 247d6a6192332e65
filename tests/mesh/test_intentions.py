"""The single function that decides which service may call which."""

import itertools

import pytest

from mesh.entries.intentions import check_entry
from mesh.intentions import PLAIN_CALLERS, find_intention, for_destination, intentions_of, plain_intention
from mesh.policies.rules import rules_of
from model.errors import RpcError
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import Intention, IntentionPermission, SourceIntention
from tests.mesh.policies.entries import allows


def intention(source: str, destination: str, action: str = "allow", **fields: object) -> Intention:
    return Intention(source_name=source, destination_name=destination, action=action, **fields)  # type: ignore[arg-type]


ORDERED = (
    intention("api", "web", "deny"),
    intention("shop", "web", "", permissions=[IntentionPermission(action="allow")]),
    intention("api", "web", source_peer="other"),
    intention("*", "web"),
    intention("*", "*", "deny"),
)


def test_the_first_intention_matching_both_sides_decides() -> None:
    for ordered in (ORDERED, rules_of(ORDERED)):  # Intentions and the proxy's rules alike.
        assert not allows(ordered, ServiceRef("api"), ServiceRef("web"), default_allow=True)
        assert allows(ordered, ServiceRef("db"), ServiceRef("web"), default_allow=False)
        assert find_intention(ordered, ServiceRef("db"), ServiceRef("api")) == ordered[-1]
        assert find_intention(ordered[:-1], ServiceRef("db"), ServiceRef("api")) is None


def test_permissions_do_not_allow_a_connection() -> None:
    assert not allows(ORDERED, ServiceRef("shop"), ServiceRef("web"), default_allow=True)
    assert find_intention(ORDERED, ServiceRef("shop"), ServiceRef("web")) is ORDERED[1]


def test_a_peer_has_services_of_its_own() -> None:
    assert allows(ORDERED, ServiceRef("api"), ServiceRef("web"), default_allow=False, peer="other")
    assert find_intention(ORDERED, ServiceRef("db"), ServiceRef("web"), peer="other") is None


def test_intentions_match_service_names_case_insensitively() -> None:
    for name in ("Web", "WEB", "web"):
        concerning = for_destination(ORDERED, ServiceRef(name))
        for ordered in (concerning, rules_of(concerning)):
            assert not allows(ordered, ServiceRef("api"), ServiceRef(name), default_allow=True)
            assert allows(ordered, ServiceRef("db"), ServiceRef(name), default_allow=False)
    own = (intention("api", "Web"), *ORDERED)
    assert find_intention(for_destination(own, ServiceRef("Web")), ServiceRef("api"), ServiceRef("Web")) == own[0]
    assert not allows(for_destination(own, ServiceRef("web")), ServiceRef("api"), ServiceRef("web"), default_allow=True)


def entry(destination: str, *sources: str) -> ServiceIntentionsConfigEntry:
    """An entry that denies its sources; all are `name` or `namespace/name`."""
    rows = [
        SourceIntention(name=text.rpartition("/")[2], namespace=text.rpartition("/")[0], action="deny")
        for text in sources
    ]
    namespace, _, name = destination.rpartition("/")
    return ServiceIntentionsConfigEntry(name=name, namespace=namespace, sources=rows)


def test_the_nine_precedences_decide_in_their_order() -> None:
    sources, destinations = ("prod/web", "prod/*", "*/*"), ("shop/db", "shop/*", "*/*")
    ordered = intentions_of(entry(destination, *reversed(sources)) for destination in reversed(destinations))
    assert [
        (f"{row.destination_ns}/{row.destination_name}", f"{row.source_ns}/{row.source_name}") for row in ordered
    ] == list(itertools.product(destinations, sources))
    assert [row.precedence for row in ordered] == list(range(9, 0, -1))
    callers = ServiceRef("web", "prod"), ServiceRef("api", "prod"), ServiceRef("web", "staging")
    services = ServiceRef("db", "shop"), ServiceRef("cache", "shop"), ServiceRef("db")
    for rows in (ordered, rules_of(ordered)):
        decisive = [find_intention(rows, caller, service) for service in services for caller in callers]
        assert decisive == list(rows)


def test_a_source_without_a_namespace_is_in_that_of_its_destination() -> None:
    rows = intentions_of([entry("shop/db", "web", "default/web"), entry("db", "*"), entry("*/*", "api")])
    sources = [(row.source_ns, row.source_name, row.precedence) for row in rows]
    assert sources == [("default", "web", 9), ("shop", "web", 9), ("default", "*", 8), ("default", "api", 3)]
    assert find_intention(rows, ServiceRef("web", "shop"), ServiceRef("db")) is None


@pytest.mark.parametrize(
    ("destination", "source", "applies"),
    [("shop/db", "*", True), ("shop/db", "*/*", True), ("shop/db", "default/*", False), ("*/*", PLAIN_CALLERS, True)],
)
def test_callers_without_tls_count_as_neighbours_of_the_destination(
    destination: str, source: str, applies: bool
) -> None:
    rows = intentions_of([entry(destination, source)])
    assert (plain_intention(rows, ServiceRef("db", "shop")) is not None) == applies


@pytest.mark.parametrize(
    ("written", "error"),
    [
        (entry("*/db", "web"), r"^Name: exact value cannot follow wildcard namespace"),
        (entry("db", "*/web"), r"^Sources\[0\].Name: exact value cannot follow wildcard namespace"),
        (entry("db", "sh*/web"), r'^Sources\[0\].Namespace: .*"sh\*" must have'),
        (entry("shop/db", "web", "default/web", "shop/web"), r'^Sources\[2\] defines "shop/web" more than once'),
    ],
)
def test_invalid_namespaces_are_rejected(written: ServiceIntentionsConfigEntry, error: str) -> None:
    with pytest.raises(RpcError, match=error):
        check_entry(written)


def test_a_source_without_a_namespace_is_in_that_of_its_entry_but_in_default_of_a_peer() -> None:
    sources = [
        SourceIntention(name="a"),
        SourceIntention(name="b", peer="west"),
        SourceIntention(name="c", peer="west", namespace="prod"),
        SourceIntention(name="d", peer="west", sameness_group="all"),
    ]
    intentions = intentions_of([ServiceIntentionsConfigEntry(name="db", namespace="prod", sources=sources)])
    found = {item.source_name: item.source_ns for item in intentions}
    assert found == {"a": "prod", "b": "default", "c": "prod", "d": "prod"}
