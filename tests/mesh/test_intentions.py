"""The single function that decides which service may call which."""

from mesh.intentions import decide, for_destination, rules_of
from model.structs.intentions import Intention, IntentionPermission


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
        assert not decide(ordered, "api", "web", default_allow=True).allowed
        assert decide(ordered, "db", "web", default_allow=False).allowed
        assert decide(ordered, "db", "api", default_allow=True).by == ordered[-1]
        assert decide(ordered[:-1], "db", "api", default_allow=True) == (True, None)


def test_permissions_do_not_allow_a_connection() -> None:
    decision = decide(ORDERED, "shop", "web", default_allow=True)
    assert not decision.allowed
    assert decision.by is ORDERED[1]


def test_a_peer_has_services_of_its_own() -> None:
    assert decide(ORDERED, "api", "web", default_allow=False, peer="other").allowed
    assert decide(ORDERED, "db", "web", default_allow=True, peer="other").by is None, "* means this cluster's services"


def test_intentions_match_service_names_case_insensitively() -> None:
    for name in ("Web", "WEB", "web"):
        concerning = for_destination(ORDERED, name)
        for ordered in (concerning, rules_of(concerning)):
            assert not decide(ordered, "api", name, default_allow=True).allowed
            assert decide(ordered, "db", name, default_allow=False).allowed
    own = (intention("api", "Web"), *ORDERED)
    assert decide(for_destination(own, "Web"), "api", "Web", default_allow=False).by == own[0]
    assert not decide(for_destination(own, "web"), "api", "web", default_allow=True).allowed
