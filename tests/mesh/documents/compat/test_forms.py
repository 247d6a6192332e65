"""A new security document becomes a workload policy only; those that are intentions stay so, and add up with it."""

import contextlib

import pytest

from mesh.documents.compat.kinds import KINDS
from mesh.documents.rows import decode_rows, document_key, encode_document
from mesh.documents.state import SECURITY_KINDS, Rejected
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from tests.mesh.documents.fake_cluster import Written
from tests.mesh.documents.istio.policies import ADMIN, WEB, allow, deny, policy

ISTIO = "apiVersion: security.istio.io/v1\nkind: %s\nmetadata: {name: a, namespace: %s}\nspec: {%s}\n"
TARGET = """
apiVersion: access.smi-spec.io/v1alpha3
kind: TrafficTarget
metadata: {name: a}
spec: {destination: {name: web}, sources: [{name: shop}]}
"""


def kinds(cluster):
    return sorted({key.kind for key in cluster.entries} - {"service-defaults", "jwt-provider"})


@pytest.mark.parametrize(
    "text",
    [
        allow("shop"),
        deny(ADMIN),
        policy("{}", namespace="istio-system"),
        ISTIO % ("PeerAuthentication", "default", "mtls: {mode: PERMISSIVE}"),
        ISTIO % ("RequestAuthentication", "default", f"{WEB}, jwtRules: [{{issuer: 'https://a.example'}}]"),
        TARGET,
    ],
)
def test_a_new_document_becomes_a_policy_unless_the_cluster_cannot_enforce_one(text):
    current, older = Written(), Written(prefers_policies=False)
    assert not current.write(text).problems and kinds(current) == ["workload-policy"]
    older.write(text)
    assert older.entries and "workload-policy" not in kinds(older)


def test_a_document_keeps_its_intentions_until_it_is_deleted():
    cluster = Written(prefers_policies=False)
    cluster.write(allow("shop"))
    cluster.prefers_policies = True
    assert not cluster.write(allow("shop")).changes
    cluster.write(allow("cart"))
    assert kinds(cluster) == ["service-intentions"]
    cluster.delete(allow("cart"))
    cluster.write(allow("cart"))
    assert kinds(cluster) == ["workload-policy"]


def test_a_policy_becomes_intentions_when_it_is_written_for_older_agents():
    cluster = Written()
    cluster.write(allow("shop"))
    cluster.prefers_policies = False
    changes = cluster.write(allow("shop")).changes
    assert [(change.key.kind, change.after is None) for change in changes] == [
        ("service-intentions", False),
        ("workload-policy", True),
    ]


def test_a_new_document_joins_the_intentions_of_its_service_only():
    cluster = Written(prefers_policies=False)
    cluster.write(allow("shop"))
    cluster.prefers_policies = True
    cluster.write(allow("cart", name="more"))
    assert kinds(cluster) == ["service-intentions"] and cluster.may("shop") and cluster.may("cart")
    (change,) = cluster.write(policy("{selector: {matchLabels: {app: db}}}", "db")).changes
    assert change.key.kind == "workload-policy"


def test_a_new_mode_does_not_outrank_an_older_one_for_the_same_workloads():
    cluster, text = Written(prefers_policies=False), ISTIO % ("PeerAuthentication", "default", "mtls: {mode: STRICT}")
    cluster.write(text.replace("name: a", "name: z"))
    cluster.prefers_policies = True
    with pytest.raises(Rejected):
        cluster.write(text.replace("STRICT", "PERMISSIVE"))


@pytest.mark.parametrize(
    "manual",
    [
        {"Name": "*", "Sources": [{"Name": "shop", "Action": "deny"}]},
        {
            "Name": "web",
            "Sources": [{"Name": "shop", "Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/"}}]}],
        },
    ],
)
def test_a_new_document_overrides_no_manual_restriction(manual):
    cluster = Written()
    cluster.put(Kind="service-defaults", Name="web", Protocol="http")
    cluster.put(Kind="service-intentions", **manual)
    with contextlib.suppress(Rejected):
        cluster.write(allow("shop"))
    assert not cluster.may("shop")


def test_a_new_document_does_not_override_a_denial_for_all_namespaces():
    cluster, denial = Written(), SourceIntention(name="shop", namespace="default", action="deny")
    cluster.has_namespaces, cluster.namespaces, cluster.for_all_namespaces = True, {"*"}, [denial]
    cluster.store(ServiceIntentionsConfigEntry(kind="service-intentions", name="*", namespace="*", sources=[denial]))
    cluster.write(allow("shop", "cart"))
    assert cluster.may("cart") and not cluster.may("shop")


def test_the_form_is_stored_with_the_document():
    cluster = Written()
    cluster.write(allow("shop"))
    rows = [(document_key(key), encode_document(item)) for key, item in cluster.documents.items()]
    assert decode_rows(rows)[0] == cluster.documents


@pytest.mark.parametrize(
    ("name", "source", "start"),
    [
        ("*", {"Action": "deny"}, "may let shop call web"),
        ("web", {"Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/"}}]}, "overrides the permissions"),
    ],
)
def test_a_policy_reports_the_intentions_that_it_overrides(name, source, start):
    cluster = Written()
    cluster.write(allow("cart"))
    cluster.put(Kind="service-intentions", Name=name, Sources=[{"Name": "shop", **source}])
    (problem,) = cluster.write(allow("shop")).problems
    assert problem.reason.startswith(start) and cluster.may("shop")


def test_a_manual_denial_overrides_a_policy_and_names_its_cure():
    cluster = Written()
    cluster.put(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "deny"}])
    (problem,) = cluster.write(allow("shop")).problems
    assert problem.reason.endswith("lictor intention delete 'shop' 'web'") and not cluster.may("shop")


def test_every_security_kind_has_a_translation_into_intentions():
    assert set(SECURITY_KINDS) == set(KINDS)
