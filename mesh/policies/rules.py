"""Converts intentions and the authorizations of workload policies into the parts of a snapshot."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from mesh.dialects import has_kubernetes_dialect
from mesh.intentions import WILDCARD, plain_intention
from mesh.policies.authorization import AttributeMatch, Authorization, Permission, Policy, PolicyMatch, Rule
from mesh.policies.conditions import PATH, parse_key
from mesh.policies.paths import normalized_forms
from mesh.policies.selection import EDGE_KINDS, Policies, allows_by_default, default_action
from mesh.requests import JwtRequirement, RequestMatch, header_match, require_presence
from mesh.services.labels import CONTAINER_PORTS
from model.budget import charge
from model.namespaces import DEFAULT_NAMESPACE, spelled
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import Intention, IntentionJWTRequirement, IntentionPermission
from model.structs.workload_policy import PolicyAuthorization, PolicyCondition, PolicyRule, WorkloadPolicyConfigEntry

_WithTokens = TypeVar("_WithTokens", Rule, Permission)


def with_policies(authorization: Authorization, entries: Policies, ports: Mapping[str, int]) -> Authorization:
    """Add the workload policies that select an instance, the most specific first, for these `named_ports`."""
    return msgspec.structs.replace(
        authorization,
        default_allow=allows_by_default(entries, authorization.default_allow),
        default_action=default_action(entries),
        policies=compile_policies(entries, ports),
        policy_providers=tuple(sorted({name for entry in entries for name in entry.jwt_providers or ()})),
        space_delimited_claims=tuple(sorted({name for item in entries for name in item.space_delimited_claims or ()})),
    )


def instance_authorization(base: Authorization, instance: NodeService, port: int, entries: Policies) -> Authorization:
    """Return what the proxy of an instance enforces at a port, given its intentions and the entries that select it.

    A gateway has no intentions, and allows the calls that its policies do not deny.
    """
    if instance.kind in EDGE_KINDS:
        base = msgspec.structs.replace(base, rules=(), default_allow=True)
    return with_policies(msgspec.structs.replace(base, port=port), entries, named_ports(instance))


def intention_authorization(service: ServiceRef, intention: Intention | None, default_allow: bool) -> Authorization:
    """Return the rules of a service without policies, for a caller whose first intention is known."""
    rules = rules_of([intention] if intention else ())
    return Authorization(service.name, "", rules, default_allow, namespace=service.namespace)


def derive(change: Callable[..., Authorization], *authorizations: Authorization) -> Authorization:
    """Return `change(*authorizations)`, and apply it in the same way to their rules in audit mode."""
    result = change(*authorizations)
    if all(item.audit_rules is None for item in authorizations):
        return result
    rules = change(*(item.enforce_audited() for item in authorizations)).rules
    return msgspec.structs.replace(result, audit_rules=rules)


def for_plain_callers(authorization: Authorization, has_intentions: bool = True) -> Authorization:
    """Return the rules for callers without TLS; policies apply to them even where intentions do not."""
    result = derive(lambda item: _for_plain_callers(item, has_intentions), authorization)
    return result if has_intentions else msgspec.structs.replace(result, audit_rules=None)


def _for_plain_callers(authorization: Authorization, has_intentions: bool) -> Authorization:
    destination = ServiceRef(authorization.service, authorization.namespace)
    rule = plain_intention(authorization.rules, destination) if has_intentions else None
    if rule is None:
        default_allow = authorization.default_action != "deny"
        return msgspec.structs.replace(authorization, rules=(), default_allow=default_allow, plain=True)
    return msgspec.structs.replace(authorization, rules=(rule,), plain=True)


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
            permissions=_permissions(intention),
            jwt=jwt_requirements(intention.jwt, is_exact=not has_kubernetes_dialect(intention)),
        )
        for intention in ordered
    )


def with_loose_claims(rules: Iterable[Rule]) -> tuple[Rule, ...]:
    """Return rules as before 0.9: any issuer and lists as claims count, and a denial for a token denies only that."""

    def loosen(part: _WithTokens) -> _WithTokens:
        tokens = tuple(msgspec.structs.replace(token, is_exact=False) for token in part.jwt)
        return msgspec.structs.replace(part, jwt=tokens)

    def loosen_permission(permission: Permission) -> Permission:
        is_final = permission.is_final and permission.action == "allow"
        return msgspec.structs.replace(loosen(permission), is_final=is_final)

    return tuple(
        msgspec.structs.replace(loosen(rule), permissions=tuple(map(loosen_permission, rule.permissions)))
        for rule in rules
    )


def with_early_denials(rules: Sequence[Rule]) -> tuple[Rule, ...]:
    """Return rules in which a caller's denial for `*` comes before what its destination allows to `*`.

    Where the default allows, Consul's Envoys decide so, against the precedence. Consul has no other namespaces.
    """
    local = [rule for rule in rules if rule.source_ns == rule.destination_ns == DEFAULT_NAMESPACE]
    wide = [rule for rule in local if rule.source_name == WILDCARD != rule.destination_name and rule.action != "deny"]
    peers = {rule.source_peer for rule in wide}
    denials = [
        rule
        for rule in local
        if rule.destination_name == WILDCARD != rule.source_name and rule.action == "deny" and rule.source_peer in peers
    ]
    if not denials:
        return tuple(rules)
    position, moved = rules.index(wide[0]), set(denials)
    return *rules[:position], *denials, *(rule for rule in rules[position:] if rule not in moved)


def jwt_requirements(requirement: IntentionJWTRequirement | None, is_exact: bool = False) -> tuple[JwtRequirement, ...]:
    """Return the accepted tokens, one of which a request must have."""
    providers = (requirement.providers if requirement is not None else None) or ()
    return tuple(
        JwtRequirement(
            provider.name,
            tuple((tuple(claim.path or ()), claim.value) for claim in provider.verify_claims or ()),
            is_exact,
        )
        for provider in providers
    )


def _permissions(intention: Intention) -> tuple[Permission, ...]:
    is_consuls = not has_kubernetes_dialect(intention)
    permissions = [_permission(permission, is_consuls) for permission in intention.permissions or ()]
    for position, permission in enumerate(permissions[:-1]):
        if permission.jwt and is_consuls:
            permissions[position] = msgspec.structs.replace(permission, is_final=True)
    return tuple(permissions)


def _permission(permission: IntentionPermission, is_consuls: bool) -> Permission:
    http = permission.http
    tokens = jwt_requirements(permission.jwt, is_exact=is_consuls and permission.action == "allow")
    if http is None:
        return Permission(permission.action, jwt=tokens)
    headers = tuple(
        msgspec.structs.replace(header_match(header), contains=header.contains, ignores_case=header.ignore_case)
        for header in http.header or ()
    )
    return Permission(
        permission.action,
        RequestMatch(
            path_exact=http.path_exact,
            path_prefix=http.path_prefix,
            path_regex=http.path_regex,
            methods=tuple(http.methods or ()),
            # Leaving a header out neither gains an allowance nor escapes a denial.
            headers=require_presence(headers) if permission.action == "allow" else headers,
        ),
        tokens,
    )


def compile_policies(entries: Iterable[WorkloadPolicyConfigEntry], ports: Mapping[str, int]) -> tuple[Policy, ...]:
    """Return the authorizations of entries, for an instance with these `named_ports`."""
    return tuple(_compile_policy(entry, entry.authorization, ports) for entry in entries if entry.authorization)


def _compile_policy(
    entry: WorkloadPolicyConfigEntry, authorization: PolicyAuthorization, ports: Mapping[str, int]
) -> Policy:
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
