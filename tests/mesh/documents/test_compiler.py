"""Entries are compiled from all documents, in whatever order these were written, and from manual changes."""

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from mesh.documents.state import Rejected, Submission, Takeover
from mesh.entries.plan import key_of
from mesh.intentions import normalize_intentions
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from tests.mesh.documents.fake_cluster import Written, read
from tests.mesh.documents.istio.policies import ADMIN, WEB, allow, deny, policy

ROUTES = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: %s}
spec: {hosts: [web], http: [%s]}
"""
JASON = "{match: [{headers: {end-user: {exact: jason}}}], route: [{destination: {host: web, subset: v2}}]}, "
PLAIN = "{route: [{destination: {host: web, subset: v1}}]}"
FAULT = "{route: [{destination: {host: web}}], fault: {abort: {percentage: {value: 100}, httpStatus: 418}}}"
SUBSETS = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}
"""


SHOP = "from: [{source: {principals: [td/ns/default/sa/shop]}}]"
POOL = (
    ROUTES % ("web", JASON + PLAIN) + "---" + SUBSETS,
    ROUTES % ("web", PLAIN) + "---" + SUBSETS,
    ROUTES % ("web", FAULT),
    ROUTES % ("other", FAULT),
    allow("checkout"),
    allow("shop", "checkout", name="more"),
    deny(ADMIN),
    deny(SHOP, "shop"),
    policy("{action: DENY, rules: [{from: [{source: {principals: [td/ns/a/sa/cart]}}]}]}", "all", "istio-system"),
    "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: {name: web}\n"
    f"spec: {{{WEB}, mtls: {{mode: STRICT}}}}\n",
)
DENIALS = (
    deny(ADMIN),
    deny(SHOP, "shop"),
    deny("from: [{source: {notPrincipals: [td/ns/default/sa/checkout]}}]", "others"),
    deny("to: [{operation: {methods: [POST]}}]", "posts"),
    policy("{action: DENY, rules: [{from: [{source: {principals: [td/ns/a/sa/cart]}}]}]}", "all", "istio-system"),
)
CALLS = [
    (source, request)
    for source in ("shop", "checkout", "cart", "stranger")
    for request in ("GET /", "GET /admin/1", "POST /", "GET /open")
]


@given(st.lists(st.tuples(st.booleans(), st.sampled_from(POOL)), max_size=8))
@settings(deadline=None)
def test_the_result_is_independent_of_the_order_of_writes_and_deletions(steps: list[tuple[bool, str]]) -> None:
    cluster, at_once = Written(), Written()
    for is_written, text in steps:
        try:
            cluster.write(text) if is_written else cluster.delete(text)
        except Rejected:
            continue
    at_once.submit_kept(cluster.documents)
    assert cluster.said() == at_once.said()
    assert cluster.records.keys() == cluster.entries.keys(), "nobody else has written anything"


@given(
    st.lists(st.sampled_from(DENIALS), min_size=1, max_size=4),
    st.lists(
        st.tuples(
            st.sampled_from(("web", "*")),
            st.sampled_from(("shop", "checkout", "*")),
            st.sampled_from(("allow", "deny", "open")),
        ),
        max_size=4,
    ),
    st.booleans(),
    st.booleans(),
)
@example([deny(ADMIN)], [("web", "*", "deny"), ("*", "shop", "allow")], False, False)
@settings(deadline=None)
def test_deny_documents_never_widen_access(
    denials: list[str], by_hand: list[tuple[str, str, str]], default: bool, is_allowed: bool
) -> None:
    """Regardless of earlier manual changes, of the default, and of whether a document allows something."""
    cluster = Written(default)
    cluster.put(Kind="service-defaults", Name="web", Protocol="http")
    rows: dict[str, dict[str, dict[str, object]]] = {}
    for service, caller, action in by_hand:
        said: dict[str, object] = {"Name": caller, "Action": action}
        if action == "open":
            said = {"Name": caller, "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/open"}}]}
            if service == "*":
                continue
        rows.setdefault(service, {})[caller] = said
    for service, sources in rows.items():
        cluster.put(Kind="service-intentions", Name=service, Sources=[*sources.values()])
    if is_allowed:
        try:
            cluster.write(allow("checkout"))
        except Rejected:
            pass
    for text in denials:
        before = {call: cluster.may(*call) for call in CALLS}
        cluster.write(text)
        opened = [call for call in CALLS if cluster.may(*call) and not before[call]]
        assert not opened
    assert not (deny(ADMIN) in denials and cluster.may("checkout", "GET /admin/1"))


@given(st.lists(st.sampled_from(POOL), min_size=1, max_size=4), st.integers(0, 3))
@settings(deadline=None)
def test_work_left_by_a_crashed_server_is_completed_next_time(texts: list[str], steps: int) -> None:
    cluster, whole = Written(), Written()
    for text in texts[:-1]:
        for one in (cluster, whole):
            try:
                one.write(text)
            except Rejected:
                pass
    for one, limit in ((whole, 1 << 30), (cluster, steps)):
        try:
            one.write(texts[-1], limit)
        except Rejected:
            pass
    unrelated = policy("{selector: {matchLabels: {app: db}}}")
    whole.write(unrelated)
    cluster.write(unrelated)
    assert cluster.said() == whole.said()


def test_manual_changes_to_an_entry_are_kept() -> None:
    cluster = Written()
    routes = ROUTES % ("web", "{route: [{destination: {host: web}}], corsPolicy: {allowOrigins: [{exact: a}]}}")
    cluster.write(routes)
    cluster.put(Kind="service-defaults", Name="web", Protocol="http", MaxInboundConnections=5)
    cluster.write(routes)
    entry = cluster.entries["service-defaults", "web", ""]
    assert (entry.max_inbound_connections, len(entry.envoy_extensions)) == (5, 1)
    cluster.delete(routes)
    entry = cluster.entries["service-defaults", "web", ""]
    assert (entry.protocol, entry.max_inbound_connections, entry.envoy_extensions) == ("http", 5, None)


def test_a_manual_denial_overrides_documents_until_it_is_removed() -> None:
    cluster = Written(prefers_policies=False)
    cluster.write(allow("shop"))
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "deny"}])
    outcome = cluster.write(allow("shop", "cart"))
    assert (cluster.may("shop"), cluster.may("cart"), cluster.may("stranger")) == (False, True, False)
    assert [one.reason for one in outcome.problems] == [
        "does not let shop call web, which an intention denies that was made by hand: "
        "lictor intention delete 'shop' 'web'"
    ]
    sources = [one for one in cluster.entries["service-intentions", "web", ""].sources if one.name != "shop"]
    cluster.put(
        Kind="service-intentions", Name="web", Sources=[{"Name": one.name, "Action": one.action} for one in sources]
    )
    cluster.write(allow("shop", "cart"))
    assert cluster.may("shop")


@pytest.mark.parametrize("left", [("checkout", "*"), ("*",)])
def test_manually_revoked_access_stays_revoked_until_restored(left: tuple[str, ...]) -> None:
    """The operator removes what documents allow, as `lictor intention delete` does, or rewrites the entry."""
    cluster, unrelated = Written(prefers_policies=False), policy("{selector: {matchLabels: {app: db}}}")
    cluster.write(allow("shop", "checkout"))
    entry = cluster.entries["service-intentions", "web", ""]
    cluster.store(msgspec.structs.replace(entry, sources=[one for one in entry.sources if one.name in left]))
    cluster.write(unrelated)
    assert [cluster.may(one) for one in ("shop", "checkout", "stranger")] == [False, "checkout" in left, False]
    outcome = cluster.write(allow("shop", "checkout"))
    assert not cluster.may("shop") and "lictor intention delete 'shop' 'web'" in outcome.problems[-1].reason
    entry = cluster.entries["service-intentions", "web", ""]
    cluster.store(msgspec.structs.replace(entry, sources=[one for one in entry.sources if one.name != "shop"]))
    cluster.write(unrelated)
    assert cluster.may("shop")


def test_an_allowance_lost_in_a_crash_is_not_mistaken_for_a_revocation() -> None:
    cluster = Written(prefers_policies=False)
    cluster.write(allow("checkout"))
    cluster.write(allow("checkout", "shop"), steps=0)
    rows = [{"Name": one, "Action": "allow"} for one in ("checkout", "cart")]
    cluster.put(Kind="service-intentions", Name="web", Sources=[*rows, {"Name": "*", "Action": "deny"}])
    cluster.write(policy("{selector: {matchLabels: {app: db}}}"))
    assert [cluster.may(one) for one in ("checkout", "shop", "cart", "stranger")] == [True, True, True, False]


def test_manual_intentions_for_peers_coexist_with_documents() -> None:
    cluster = Written()
    document = """
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceIntentions
metadata: {name: web}
spec: {destination: {name: web}, sources: [{name: shop, peer: east, action: allow}, {name: "*", action: deny}]}
"""
    cluster.write(document)
    rows = [{"Name": "shop", "Peer": "east", "Action": "deny"}, {"Name": "cart", "Peer": "west", "Action": "allow"}]
    cluster.put(Kind="service-intentions", Name="web", Sources=[*rows, {"Name": "*", "Action": "deny"}])
    outcome = cluster.write(document)
    assert {(one.name, one.peer, one.action) for one in cluster.entries["service-intentions", "web", ""].sources} == {
        ("shop", "east", "deny"),
        ("cart", "west", "allow"),
        ("*", "", "deny"),
    }
    assert [one.reason for one in outcome.problems] == [
        "does not let shop of the peer east call web, which an intention denies that was made by hand"
    ]


def test_a_document_keeps_manual_intentions_for_a_sameness_group() -> None:
    cluster = Written()
    cluster.put(Kind="sameness-group", Name="all", Members=[{"Peer": "east"}])
    cluster.put(
        Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "SamenessGroup": "all", "Action": "deny"}]
    )
    cluster.write("""
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceIntentions
metadata: {name: web}
spec: {destination: {name: web}, sources: [{name: shop, action: allow}]}
""")
    sources = cluster.entries["service-intentions", "web", ""].sources
    assert {(one.name, one.sameness_group, one.action) for one in sources} == {
        ("shop", "", "allow"),
        ("shop", "all", "deny"),
    }


def test_removing_an_intention_that_changes_nothing_denies_nothing() -> None:
    cluster = Written(prefers_policies=False)
    cluster.write(deny(SHOP, "shop"))
    cluster.write(deny(ADMIN))
    entry = cluster.entries["service-intentions", "web", ""]
    cluster.store(msgspec.structs.replace(entry, sources=[one for one in entry.sources if one.name == "shop"]))
    assert cluster.may("checkout", "GET /admin")
    cluster.write(policy("{selector: {matchLabels: {app: db}}}"))
    assert cluster.may("checkout") and not cluster.may("checkout", "GET /admin")


def test_a_manually_reverted_entry_stays_reverted() -> None:
    cluster = Written(prefers_policies=False)
    cluster.write(allow("checkout"))
    closed = cluster.entries["service-intentions", "web", ""]
    cluster.write(allow("shop", "checkout"))
    assert cluster.may("shop")
    cluster.store(closed)
    cluster.write(policy("{selector: {matchLabels: {app: db}}}"))
    assert cluster.may("checkout") and not cluster.may("shop")


def test_manual_allowances_apply_except_where_documents_deny() -> None:
    cluster = Written(prefers_policies=False)
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "allow"}])
    outcome = cluster.write(allow("checkout"))
    assert [one.reason for one in outcome.problems] == [
        "does not keep shop from calling web, which an intention allows that was made by hand: "
        "lictor intention delete 'shop' 'web'"
    ]
    assert [cluster.may(one) for one in ("shop", "checkout", "stranger")] == [True, True, False]
    cluster.write(deny(ADMIN))
    assert cluster.may("shop") and not cluster.may("shop", "GET /admin")
    cluster.write(allow("checkout"), takeover=Takeover.ALWAYS)
    assert [cluster.may(one) for one in ("shop", "checkout", "stranger")] == [False, True, False]


def test_manual_wildcards_and_routes_are_replaced_only_on_request() -> None:
    cluster = Written(prefers_policies=False)
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "allow"}])
    cluster.put(Kind="service-defaults", Name="web", Protocol="http")
    route = {"Destination": {"PrefixRewrite": "/new"}, "Match": {"HTTP": {"PathPrefix": "/old"}}}
    cluster.put(Kind="service-router", Name="web", Routes=[route])
    for text in (allow("checkout"), ROUTES % ("web", JASON + PLAIN) + "---" + SUBSETS):
        before = cluster.said()
        with pytest.raises(
            Rejected, match=r"already exists and (disagrees about|has different content).*; -force takes it over"
        ):
            cluster.write(text)
        assert cluster.said() == before and not cluster.documents
    cluster.write(allow("checkout"), takeover=Takeover.ALWAYS)
    assert cluster.may("checkout") and not cluster.may("shop")


def test_deleting_an_entry_by_name_deletes_its_documents() -> None:
    cluster = Written(prefers_policies=False)
    cluster.write(allow("checkout"))
    cluster.write(deny(SHOP))
    del cluster.entries["service-intentions", "web", ""]
    cluster.write(policy("{selector: {matchLabels: {app: db}}}"))
    assert [*cluster.entries] == [("service-intentions", "db", "")] and len(cluster.documents) == 1


def test_entries_of_an_earlier_release_are_deleted_with_their_document() -> None:
    """That release did not store documents."""
    earlier = Written(prefers_policies=False)
    earlier.write(allow("checkout"))
    cluster = Written()
    cluster.store(earlier.entries["service-intentions", "web", ""])
    outcome = cluster.delete(allow("shop"))
    assert "config delete -kind=service-intentions -name=web removes it" in outcome.problems[0].reason
    assert cluster.may("checkout") and not cluster.may("shop")
    cluster.write(deny(ADMIN))
    assert cluster.may("checkout") and not cluster.may("shop") and not cluster.may("checkout", "GET /admin")
    cluster.delete(deny(ADMIN))
    cluster.write(allow("checkout"))
    cluster.delete(allow("checkout"))
    assert cluster.may("shop"), "it said the same, so it was the document's"


def test_a_manual_denial_survives_deleting_an_equivalent_document() -> None:
    cluster = Written(prefers_policies=False)
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "deny"}])
    kept = cluster.said()
    cluster.write(deny(SHOP))
    for _ in range(2):
        told = cluster.delete(deny(SHOP)).problems
        assert cluster.said() == kept
    cluster.write(deny(SHOP))
    told = cluster.delete(deny(SHOP)).problems
    assert "web is kept, as it was created by hand or by an earlier release: lictor config delete" in told[0].reason


def test_a_manual_wildcard_denial_survives_deleting_an_equivalent_document() -> None:
    cluster, nobody = Written(prefers_policies=False), policy(f"{{{WEB}}}")
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "deny"}])
    cluster.write(nobody)
    assert (
        "web is kept, as it was created by hand or by an earlier release" in cluster.delete(nobody).problems[0].reason
    )
    assert not cluster.may("shop")


def test_temporarily_removed_routes_are_restored_after_a_server_crash() -> None:
    """The splitter must go while the protocol changes."""
    text = (
        "apiVersion: gateway.networking.k8s.io/v1\nkind: %s\nmetadata: {name: web}\n"
        "spec: {parentRefs: [{kind: Service, name: web}], rules: [{backendRefs: [{name: a}, {name: b}]}]}\n"
    )
    whole = Written()
    whole.write(text % "GRPCRoute")
    for steps in range(6):
        cluster = Written()
        cluster.write(text % "HTTPRoute")
        cluster.submit(Submission(documents=read(text % "GRPCRoute"), removed=read(text % "HTTPRoute")), steps)
        cluster.write(text % "GRPCRoute")
        assert cluster.said() == whole.said()


@pytest.mark.parametrize("destination", ["web", "*", "*/*"])
def test_a_denial_of_some_requests_does_not_lift_one_of_all_namespaces(destination: str) -> None:
    cluster, everyone = Written(prefers_policies=False), SourceIntention(name="*", namespace="*", action="deny")
    if destination == "*/*":
        cluster.for_all_namespaces = [everyone]
    else:
        entry = ServiceIntentionsConfigEntry(kind="service-intentions", name=destination, sources=[everyone])
        cluster.entries[key_of(entry)] = normalize_intentions(entry)
    cluster.write(deny(ADMIN))
    (source,) = [item for item in cluster.entries["service-intentions", "web", ""].sources if not item.namespace]
    assert (source.name, source.action, source.permissions) == ("*", "deny", None)


@pytest.mark.parametrize(
    ("route", "reason"), [(PLAIN, 'a subset named "v1"'), ("{timeout: -3s, " + PLAIN[1:], "must not be negative")]
)
def test_a_refusal_names_the_document(route: str, reason: str) -> None:
    with pytest.raises(Rejected, match=reason) as refusal:
        Written().write(ROUTES % ("web", route))
    assert {problem.document[1].name for problem in refusal.value.problems} == {"web"}
