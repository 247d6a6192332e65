"""Converts intentions and the authorizations of workload policies into the parts of a snapshot."""

import re
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from mesh.policies.authorization import AttributeMatch, Permission, Policy, PolicyMatch, Rule
from mesh.policies.conditions import PATH, parse_key
from mesh.policies.paths import normalized_forms
from mesh.requests import JwtRequirement, RequestMatch, header_match
from mesh.services.labels import CONTAINER_PORTS
from model.budget import charge
from model.namespaces import spelled
from model.structs.catalog import NodeService
from model.structs.intentions import Intention, IntentionJWTRequirement, IntentionPermission
from model.structs.workload_policy import PolicyAuthorization, PolicyCondition, PolicyRule, WorkloadPolicyConfigEntry


def rules_of(ordered: Iterable[Intention]) -> tuple[Rule, ...]:
    """Return intentions as rules for the proxy of their destination."""
    return tuple(
        Rule(
            source_name=intention.source_name,
            destination_name=intention.destination_name,
            source_peer=intention.source_peer,
            source_ns=spelled(intention.source_ns),
            destination_ns=spelled(intention.destination_ns),
            action=intention.action,
            permissions=tuple(_permission(permission) for permission in intention.permissions or ()),
            jwt=jwt_requirements(intention.jwt),
        )
        for intention in ordered
    )


def jwt_requirements(requirement: IntentionJWTRequirement | None) -> tuple[JwtRequirement, ...]:
    """Return the accepted tokens, one of which a request must have."""
    providers = (requirement.providers if requirement is not None else None) or ()
    return tuple(
        JwtRequirement(
            provider.name, tuple((tuple(claim.path or ()), claim.value) for claim in provider.verify_claims or ())
        )
        for provider in providers
    )


def _permission(permission: IntentionPermission) -> Permission:
    http = permission.http
    if http is None:
        return Permission(permission.action, jwt=jwt_requirements(permission.jwt))
    return Permission(
        permission.action,
        RequestMatch(
            path_exact=http.path_exact,
            path_prefix=http.path_prefix,
            path_regex=http.path_regex,
            methods=tuple(http.methods or ()),
            headers=tuple(
                msgspec.structs.replace(header_match(header), contains=header.contains, ignores_case=header.ignore_case)
                for header in http.header or ()
            ),
        ),
        jwt_requirements(permission.jwt),
    )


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


def _compile_conditions(conditions: Iterable[PolicyCondition], allows: bool) -> Iterator[AttributeMatch]:
    for condition in conditions:
        values, not_values = tuple(condition.values or ()), tuple(condition.not_values or ())
        charge(5 + 2 * (len(values) + len(not_values)))
        attribute, names = parse_key(condition.key) or (condition.key, ())
        if attribute == PATH:  # No request has a path that normalization changes: deny what it becomes.
            values, not_values = (values, _with_forms(not_values)) if allows else (_with_forms(values), not_values)
        yield AttributeMatch(attribute, names, values, not_values)


def _with_forms(paths: tuple[str, ...]) -> tuple[str, ...]:
    return (*paths, *(form for path in paths for form in normalized_forms(path)))
