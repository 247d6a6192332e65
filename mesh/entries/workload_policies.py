"""Validates workload policies."""

import ipaddress
import re
from collections.abc import Iterator, Sequence

import msgspec

from mesh.entries.traffic import regex_problem
from mesh.extensions.authorization import ExtAuthz
from mesh.extensions.rules import EXT_AUTHZ, check_extensions, decode_arguments
from mesh.headers import line_problem
from mesh.naming import to_principal
from mesh.policies import conditions as keys
from mesh.policies.selection import ALLOW_ANY, REGISTRY_ONLY
from model.errors import RpcError
from model.go.text import go_quote
from model.kinds import EntryKind
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.workload_policy import (
    PolicyAlternative,
    PolicyAuthorization,
    PolicyCondition,
    PolicyRule,
    WorkloadPolicyConfigEntry,
    WorkloadSelector,
)

MAX_VALUES = 10_000
"""The values in all conditions of an entry: every selected proxy gets them all."""
MAX_VALUE_BYTES = 1024
_MODES = ("strict", "permissive")
_PORT_NAME = re.compile(r"[A-Za-z0-9_-]{1,63}")
_PAIR = re.compile(r"[^/]+/[^/]+")


def normalize_policy(entry: WorkloadPolicyConfigEntry) -> WorkloadPolicyConfigEntry:
    """Return the stored form of a workload-policy. Raises RpcError."""
    if problem := next(_problems(entry), ""):
        raise RpcError(problem)
    check_extensions(entry.envoy_extensions or ())
    if (section := entry.authorization) is not None and section.rules:
        section = msgspec.structs.replace(section, rules=list(map(_without_schemes, section.rules)))
    return msgspec.structs.replace(entry, kind=EntryKind.WORKLOAD_POLICY, authorization=section)


def _without_schemes(rule: PolicyRule) -> PolicyRule:
    """Every tool shows a SPIFFE ID with its scheme, with which a principal would match nobody."""

    def convert(item: PolicyCondition) -> PolicyCondition:
        values, not_values = (texts and list(map(to_principal, texts)) for texts in (item.values, item.not_values))
        return msgspec.structs.replace(item, values=values, not_values=not_values)

    def convert_all(items: list[PolicyCondition] | None) -> list[PolicyCondition] | None:
        return items and [convert(item) if item.key == keys.PRINCIPAL else item for item in items]

    sources, operations = (
        group and [PolicyAlternative(conditions=convert_all(item.conditions)) for item in group]
        for group in (rule.sources, rule.operations)
    )
    return PolicyRule(conditions=convert_all(rule.conditions), operations=operations, sources=sources)


def _problems(entry: WorkloadPolicyConfigEntry) -> Iterator[str]:
    if not entry.name:
        yield "Name is required"
    if entry.selector.all_namespaces and entry.namespace:
        yield f'Selector.AllNamespaces: only for entries of the namespace "{DEFAULT_NAMESPACE}"'
    yield from (f"Selector.{problem}" for problem in _selector_problems(entry.selector))
    if entry.authorization is not None:
        yield from (f"Authorization.{problem}" for problem in _authorization_problems(entry.authorization))
    yield from _choice_problems("DefaultAction", entry.default_action or "allow", ("allow", "deny"))
    if not all(entry.jwt_providers or ()):
        yield "JWTProviders: must name jwt-provider entries"
    if entry.mutual_tls is not None:
        yield from _choice_problems("MutualTLS.Mode", entry.mutual_tls.mode or "strict", _MODES)
        for port, mode in (entry.mutual_tls.ports or {}).items():
            if not (_is_port(port) if port.isdigit() else _PORT_NAME.fullmatch(port)):
                yield f"MutualTLS.Ports: {_quote(port)} is neither the number nor the name of a port"
            yield from _choice_problems(f"MutualTLS.Ports[{port}]", mode, _MODES)
    if entry.egress is not None:
        yield from _choice_problems(
            "Egress.OutboundPolicy", entry.egress.outbound_policy, ("", ALLOW_ANY, REGISTRY_ONLY)
        )
        for field, hosts in (("Hosts", entry.egress.hosts), ("ExternalHosts", entry.egress.external_hosts)):
            for host in hosts or ():
                if not _PAIR.fullmatch(host):
                    yield f"Egress.{field}: {_quote(host)} is not NAMESPACE/NAME"


def _quote(text: str) -> str:
    return go_quote(text[:80])


def _is_port(text: str) -> bool:
    return re.fullmatch("[1-9][0-9]{0,4}", text) is not None and int(text) <= 65535


def _choice_problems(field: str, value: str, choices: Sequence[str]) -> Iterator[str]:
    if value not in choices:
        yield f"{field}: {_quote(value)} is not one of {', '.join(choices)}"


def _selector_problems(selector: WorkloadSelector) -> Iterator[str]:
    for field, names in (("Services", selector.services), ("Gateways", selector.gateways)):
        if any(not name or "*" in name for name in names or ()):
            yield f"{field}: must be names, without wildcards"
    for host in selector.hosts or ():
        if not _PAIR.fullmatch(host) or "*" in host.removesuffix("/*"):
            yield f"Hosts: {_quote(host)} is neither NAMESPACE/NAME nor NAMESPACE/*"
    if selector.hosts and not selector.kubernetes_namespace:
        yield "Hosts: only with KubernetesNamespace; Services selects instances of all kinds"
    for number, requirement in enumerate(selector.expressions or ()):
        field = f"Expressions[{number}]"
        if not requirement.key:
            yield f"{field}.Key is required"
        yield from _choice_problems(
            f"{field}.Operator", requirement.operator, ("In", "NotIn", "Exists", "DoesNotExist")
        )
        if bool(requirement.values) != (requirement.operator in ("In", "NotIn")):
            yield f"{field}.Values: required for In and NotIn, and only for them"


def _authorization_problems(authorization: PolicyAuthorization) -> Iterator[str]:
    yield from _choice_problems("Action", authorization.action, ("allow", "deny", "audit", "custom"))
    for port in authorization.ports or ():
        if not (_is_port(port) if port.isdigit() else _PORT_NAME.fullmatch(port)):
            yield f"Ports: {_quote(port)} is neither the number nor the name of a port"
    if authorization.is_fallback and authorization.action != "allow":
        yield "IsFallback: only for the action allow"
    extension = authorization.extension
    if (extension is not None) != (authorization.action == "custom"):
        yield "Extension: required for the action custom, and only for it"
    elif extension is not None:
        if extension.name != EXT_AUTHZ:
            yield f"Extension.Name: must be {EXT_AUTHZ}"
        check_extensions([extension])
        arguments = decode_arguments(extension)
        if isinstance(arguments, ExtAuthz) and arguments.direction != "inbound":
            yield "Extension: ListenerType must be inbound"
    conditions = [
        (f"Rules[{number}].{field}", condition)
        for number, rule in enumerate(authorization.rules or ())
        for field, condition in _conditions_of(rule)
    ]
    if sum(len(item.values or ()) + len(item.not_values or ()) for _, item in conditions) > MAX_VALUES:
        yield f"Rules: must have at most {MAX_VALUES} values"
    for field, condition in conditions:
        if problem := condition_problem(condition):
            yield f"{field}: {problem}"
        elif extension is not None and condition.key.startswith(tuple(keys.TOKEN_KEYS)):
            yield f"{field}: a custom policy is evaluated before tokens are verified"


def _conditions_of(rule: PolicyRule) -> Iterator[tuple[str, PolicyCondition]]:
    lists = {"": rule.conditions}
    for field, alternatives in (("Sources", rule.sources), ("Operations", rule.operations)):
        lists |= {f"{field}[{number}].": item.conditions for number, item in enumerate(alternatives or ())}
    for prefix, conditions in lists.items():
        yield from ((f"{prefix}Conditions[{number}]", item) for number, item in enumerate(conditions or ()))


def condition_problem(condition: PolicyCondition) -> str:
    """Return what is wrong with a condition, or ""."""
    key = keys.parse_key(condition.key)
    if key is None:
        return f"there is no key {_quote(condition.key)}"
    if problem := line_problem("the key", condition.key, MAX_VALUE_BYTES):
        return problem
    values = (*(condition.values or ()), *(condition.not_values or ()))
    if not values:
        return f"{key.attribute} needs Values or NotValues"
    for value in values:
        if problem := line_problem("a value", value, MAX_VALUE_BYTES) or _value_problem(key.attribute, value):
            return f"{_quote(value)} is invalid for {key.attribute}: {problem}"
    return ""


def _value_problem(attribute: str, value: str) -> str:
    if not value:
        return "it is empty"
    if attribute in keys.ADDRESS_KEYS:
        try:
            ipaddress.ip_network(value, strict=False)
        except ValueError:
            return "it is neither an address nor a CIDR block"
        return "it has a zone" if "%" in value else ""
    if attribute == keys.PORT:
        return "" if _is_port(value) else "it is not a port number"
    if attribute == keys.ACCOUNT or attribute in keys.SERVICE_KEYS:
        is_valid = _PAIR.fullmatch(value) and (attribute != keys.ACCOUNT or "*" not in value)
        return "" if is_valid else "it is not NAMESPACE/NAME"
    if attribute in (keys.PATH_REGEX, keys.HEADER_REGEX):
        return regex_problem(value)
    return keys.template_problem(value) if attribute == keys.PATH and keys.is_template(value) else ""
