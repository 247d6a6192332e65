"""Converts the authorizations of workload policies into the parts of a snapshot."""

import re
from collections.abc import Iterable, Iterator, Mapping

from mesh.policies.conditions import PATH, parse_key
from mesh.policies.paths import normalized_forms
from mesh.services.labels import CONTAINER_PORTS
from mesh.snapshot.requests import Condition, Policy, PolicyMatch
from model.budget import charge
from model.namespaces import spelled
from model.structs.catalog import NodeService
from model.structs.workload_policy import PolicyAuthorization, PolicyCondition, PolicyRule, WorkloadPolicyConfigEntry


def compile_policies(entries: Iterable[WorkloadPolicyConfigEntry], ports: Mapping[str, int]) -> tuple[Policy, ...]:
    """Return the authorizations of entries, for an instance with these `named_ports`."""
    return tuple(compile_policy(entry, entry.authorization, ports) for entry in entries if entry.authorization)


def compile_policy(
    entry: WorkloadPolicyConfigEntry, authorization: PolicyAuthorization, ports: Mapping[str, int]
) -> Policy:
    """Return the authorization of one entry."""
    numbers = {int(port) if port.isdigit() else ports.get(port.lower(), 0) for port in authorization.ports or ()}
    return Policy(
        f"{spelled(entry.namespace)}/{entry.name}",
        authorization.action,
        tuple(_compile_rule(rule, authorization.action == "allow") for rule in authorization.rules or ()),
        tuple(sorted(numbers - {0})) if numbers else None,
        authorization.dry_run,
        authorization.is_fallback,
    )


def named_ports(service: NodeService) -> dict[str, int]:
    """Return the numbers of an instance's ports by name, given the instance or its proxy."""
    declared = (item.partition("=") for item in (service.meta or {}).get(CONTAINER_PORTS, "").split(","))
    return {
        **{item.name.lower(): item.port for item in service.proxy.local_service_ports or service.ports or ()},
        **{
            name.lower(): int(number)
            for name, _, number in declared
            if re.fullmatch("[0-9]{1,5}", number) and int(number) <= 65535
        },
    }


def port_numbers(service: NodeService) -> tuple[int, ...]:
    """Return the numbers of the ports that callers in the mesh reach, given an instance or its proxy."""
    proxy = service.proxy
    default, others = (
        (proxy.local_service_port, proxy.local_service_ports) if service.kind else (service.port, service.ports)
    )
    return tuple(sorted({default, *(item.port for item in others or ())}))


def _compile_rule(rule: PolicyRule, allows: bool) -> PolicyMatch:
    groups = [[item.conditions for item in group] for group in (rule.sources, rule.operations) if group]
    groups += [[rule.conditions]] if rule.conditions else []
    return PolicyMatch(
        tuple(tuple(tuple(_compile_conditions(item or (), allows)) for item in group) for group in groups)
    )


def _compile_conditions(conditions: Iterable[PolicyCondition], allows: bool) -> Iterator[Condition]:
    for condition in conditions:
        values, not_values = tuple(condition.values or ()), tuple(condition.not_values or ())
        charge(5 + 2 * (len(values) + len(not_values)))
        attribute, names = parse_key(condition.key) or (condition.key, ())
        if attribute == PATH:  # No request has a path that normalization changes: deny what it becomes.
            values, not_values = (values, _with_forms(not_values)) if allows else (_with_forms(values), not_values)
        yield Condition(attribute, names, values, not_values)


def _with_forms(paths: tuple[str, ...]) -> tuple[str, ...]:
    return (*paths, *(form for path in paths for form in normalized_forms(path)))
