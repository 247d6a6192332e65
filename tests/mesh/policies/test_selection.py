"""Which policies select a proxy, and that the index for many services agrees with them."""

from random import Random
from typing import Any

import pytest

from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.index import PolicyIndex
from mesh.policies.rules import instance_authorization, port_numbers
from mesh.policies.selection import (
    Workload,
    default_action,
    mutual_tls_mode,
    outbound_policy,
    select,
    selects,
    workload_of,
)
from model.budget import run_within_budget
from model.structs.catalog import NodeService, ServicePort, ServiceRef
from tests.mesh.policies.entries import decoded, policy, rule

WORKLOADS = {
    "host": Workload("web"),
    "pod": Workload("web", "", {"k8s-namespace": "shop", "app_kubernetes_io__name": "store"}),
    "foreign": Workload("web", "prod", {"k8s-namespace": "prod"}),
    "gateway": Workload("web", is_gateway=True),
    "gateway-pod": Workload("edge", "", {"k8s-namespace": "shop"}, is_gateway=True),
}


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ({}, "host pod"),
        ({"AllNamespaces": True}, "host pod foreign"),
        ({"AllNamespaces": True, "KubernetesNamespace": "*"}, "pod foreign gateway-pod"),
        ({"KubernetesNamespace": "prod"}, ""),
        ({"KubernetesNamespace": "prod", "Hosts": ["default/*"]}, "host"),
        ({"Services": ["WEB"]}, "host pod"),
        ({"Gateways": ["web", "edge"], "KubernetesNamespace": "prod"}, "gateway"),
        ({"Labels": {"app": "web"}}, "host gateway"),
        ({"Labels": {"app.kubernetes.io/name": "store"}}, "pod"),
        ({"Expressions": [{"Key": "app", "Operator": "DoesNotExist"}]}, "pod gateway-pod"),
        ({"Expressions": [{"Key": "app", "Operator": "NotIn", "Values": ["web"]}]}, "pod gateway-pod"),
    ],
)
def test_selectors_match(selector: dict[str, Any], expected: str) -> None:
    entry = decoded(policy("p", Selector=selector))
    assert [name for name, workload in WORKLOADS.items() if selects(entry, workload)] == expected.split()


def test_an_entry_of_another_namespace_selects_nothing_here() -> None:
    assert not selects(decoded(policy("p", Namespace="prod", Selector={"AllNamespaces": True})), WORKLOADS["pod"])


def test_the_most_specific_policy_that_has_a_setting_wins() -> None:
    entries = [
        policy("a", IsDefault=True, DefaultAction="allow", MutualTLS={"Mode": "permissive"}),
        policy("b", Selector={"AllNamespaces": True}, MutualTLS={"Mode": "strict"}),
        policy("c", DefaultAction="deny"),
        policy("d", Selector={"Services": ["web"]}, MutualTLS={"Ports": {"80": "permissive"}}),
    ]
    selected = select(map(decoded, entries), WORKLOADS["pod"])
    assert [entry.name for entry in selected] == ["d", "c", "b", "a"]
    assert (default_action(selected), mutual_tls_mode(selected, 80), mutual_tls_mode(selected, 81)) == (
        "deny",
        "permissive",
        "strict",
    )


@pytest.mark.parametrize(("mesh", "namespace"), [("registry-only", "allow-any"), ("", "registry-only")])
def test_an_egress_without_a_mode_takes_that_of_the_mesh(mesh: str, namespace: str) -> None:
    entries = [
        policy("a", IsDefault=True, Egress={"OutboundPolicy": mesh}),
        policy("b", Egress={"OutboundPolicy": namespace}),
        policy("c", Selector={"Services": ["web"]}, Egress={"Hosts": ["./*"]}),
    ]
    assert outbound_policy(select(map(decoded, entries), WORKLOADS["pod"])) == mesh
    assert outbound_policy(select(map(decoded, entries[:2]), WORKLOADS["pod"])) == namespace


def random_entry(random: Random, name: str) -> dict[str, Any]:
    selector = {
        "AllNamespaces": True,
        "KubernetesNamespace": random.choice(("a", "*")),
        "Hosts": [random.choice(("default/*", "default/web"))],
        "Services": ["web"],
        "Labels": {"app": "web"},
        "Expressions": [{"Key": "tier", "Operator": "DoesNotExist"}],
    }
    fields = {
        "Ports": [random.choice(("80", "admin"))],
        "IsFallback": True,
        "DefaultAction": random.choice(("allow", "deny")),
    }
    rules = [rule(), rule({"source.namespace": "a"}), rule({"destination.port": "81"}), rule({"request.method": "GET"})]
    selector, fields = (
        {key: value for key, value in items.items() if random.random() < 0.25} for items in (selector, fields)
    )
    action = "allow" if "IsFallback" in fields else random.choice(("allow", "deny"))
    return policy(name, action, *random.sample(rules, random.randint(0, 1)), Selector=selector, **fields)


def test_the_index_decides_as_the_selected_policies_do() -> None:
    metas = [{}, {"tier": "1"}, {"k8s-namespace": "a", "app": "web"}, {"k8s-namespace": "a"}, {"k8s-namespace": "b"}]
    instances = [
        NodeService(service=name, namespace=namespace, meta=meta, port=80, ports=ports)
        for name, ports in (("web", None), ("db", [ServicePort("admin", 81)]))
        for namespace in ("", "prod")
        for meta in metas
    ]
    for seed in range(60):
        random = Random(seed)
        entries = [decoded(random_entry(random, f"p{number}")) for number in range(3)]
        index, call = PolicyIndex(entries), CallFacts(ServiceRef("cart"), random.choice(("", "a/cart")))
        for instance in instances:
            selected = select(entries, workload_of(instance))
            rules = (
                instance_authorization(Authorization("", ""), instance, port, selected)
                for port in port_numbers(instance)
            )
            outcomes = {call.decide(item, is_http=True).is_allowed for item in rules}
            assert index.decide(call, instance, None, True) == (outcomes.pop() if len(outcomes) == 1 else None), seed


def test_the_index_does_not_compare_every_policy_with_every_service() -> None:
    size, caller = 300, rule({"source.service": "default/cart"})
    entries = [
        decoded(policy(f"own-{number}", "allow", caller, Selector={"Labels": {"app": f"s{number}"}}))
        for number in range(size)
    ]
    entries += [
        decoded(policy(f"all-{number}", "deny", rule({"source.namespace": f"n{number}"}))) for number in range(size)
    ]

    def count_allowed() -> int:
        index, call = PolicyIndex(entries), CallFacts(ServiceRef("cart"), "")
        return sum(bool(index.decide(call, NodeService(service=f"s{number}"), None, False)) for number in range(size))

    assert run_within_budget(count_allowed, 300 * size) == size
