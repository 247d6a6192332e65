"""Who calls whom, as the UI draws it."""

from mesh import topology
from mesh.topology import CallGraph
from model.structs.catalog import ServiceRef
from model.structs.intentions import Intention, IntentionPermission

API, DB, GATEWAY, WEB = map(ServiceRef, ("api", "db", "igw", "web"))
PLAIN = CallGraph(
    services=(API, DB, WEB),
    transparent=frozenset((API,)),
    calls={WEB: frozenset((API,)), API: frozenset((DB,)), GATEWAY: frozenset((WEB,))},
    intentions=(),
    default_allow=True,
)


def intention(source: str, destination: str, action: str = "allow", **fields: object) -> Intention:
    return Intention(source_name=source, destination_name=destination, action=action, **fields)  # type: ignore[arg-type]


def test_a_plain_service_calls_its_registered_upstreams() -> None:
    assert topology.upstreams(PLAIN, WEB).sources == {API: "proxy-registration"}
    assert topology.upstreams(PLAIN, DB).sources == {}
    assert topology.upstreams(PLAIN, ServiceRef("unknown")).sources == {}


def test_a_transparent_proxy_reaches_all_that_is_allowed() -> None:
    assert topology.upstreams(PLAIN, API).sources == {DB: "proxy-registration", WEB: "default-allow"}
    denied = PLAIN._replace(intentions=(intention("*", "*", "deny"),))
    assert topology.upstreams(denied, API).sources == {DB: "proxy-registration"}
    some = PLAIN._replace(default_allow=False, intentions=(intention("api", "web"), intention("*", "db")), calls={})
    assert topology.upstreams(some, API).sources == {WEB: "specific-intention", DB: "wildcard-intention"}


def test_downstreams_include_registered_and_transparent_callers() -> None:
    found = topology.downstreams(PLAIN, WEB)
    assert found.sources == {API: "default-allow", GATEWAY: "proxy-registration"}
    assert topology.downstreams(PLAIN, API).sources == {WEB: "proxy-registration"}


def test_decisions_include_their_reason() -> None:
    permissions = [IntentionPermission(action="allow")]
    mesh = PLAIN._replace(
        intentions=(
            intention("web", "api", "", permissions=permissions, meta={"external-source": "k8s"}),
            intention("*", "*", "deny"),
        )
    )
    decision = topology.upstreams(mesh, WEB).decisions[API]
    assert (decision.allowed, decision.has_permissions, decision.has_exact) == (False, True, True)
    assert decision.external_source == "k8s"
    decision = topology.upstreams(mesh, API).decisions[DB]
    assert (decision.allowed, decision.has_permissions, decision.has_exact) == (False, False, False)
