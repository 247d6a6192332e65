"""Finds the workload policies that admit or refuse a caller, for messages about intentions."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.decision import NO_ALLOWANCE, Evaluator
from mesh.policies.rules import instance_authorization, intention_authorization, port_numbers, with_policies
from mesh.policies.selection import Policies, select, workload_of
from model.budget import charge
from model.namespaces import spelled
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry


class DecidingPolicies(NamedTuple):
    """The policies that admit some calls of a caller, and those because of which some are refused."""

    admitting: Policies
    refusing: Policies


def attribute_calls(
    entries: Policies, calls: Sequence[CallFacts], instances: Sequence[NodeService], intention: Intention | None
) -> DecidingPolicies:
    """Evaluate calls to all ports of some instances; `intention` is the first for them. Fallbacks admit nothing."""
    admitting, refusing = set[str](), set[str]()
    for call, instance in itertools.product(calls, instances):
        charge(60 * len(entries))
        base = intention_authorization(ServiceRef(instance.service, instance.namespace), intention, default_allow=True)
        selected = select(entries, workload_of(instance))
        for port in port_numbers(instance):
            decision = call.decide(instance_authorization(base, instance, port, selected), is_http=True)
            if decision.is_allowed is not False:
                matching = (policy for policy, is_match in decision.grants if is_match is not False)
                admitting.update(policy.name for policy in matching if not policy.is_fallback)
            for reason, _ in decision.denials:
                refusing.update((policy.name for policy, _ in decision.grants) if reason == NO_ALLOWANCE else [reason])

    def find_entries(names: set[str]) -> Policies:
        return [entry for entry in entries if f"{spelled(entry.namespace)}/{entry.name}" in names]

    return DecidingPolicies(find_entries(admitting), find_entries(refusing))


def may_admit(entry: WorkloadPolicyConfigEntry, call: CallFacts) -> bool:
    """Return whether a rule of a policy may allow a call, at whatever port, and regardless of all other rules."""
    charge(60)
    rules = with_policies(Authorization("", ""), [entry], {})
    return any(
        Evaluator(rules, True, call.evaluate).matches_policy(msgspec.structs.replace(policy, ports=None)) is not False
        for policy in rules.policies
        if policy.action == "allow" and not policy.dry_run and not policy.is_fallback
    )
