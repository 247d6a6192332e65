"""Istio's decision about a call, written from its specification (security/v1beta1 of github.com/istio/api)."""

import ipaddress
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

_ATTRIBUTES = {
    "principals": "source.principal",
    "namespaces": "source.namespace",
    "serviceAccounts": "source.serviceaccount",
    "requestPrincipals": "request.auth.principal",
    "ipBlocks": "source.ip",
    "hosts": "request.host",
    "methods": "request.method",
    "paths": "request.path",
    "ports": "destination.port",
}


class Call(NamedTuple):
    """A request to a Pod. `caller` is a namespace and an account, or None without TLS; `token` has signed claims."""

    caller: tuple[str, str] | None
    labels: Mapping[str, str]
    port: int
    method: str
    path: str
    headers: Mapping[str, str]
    token: Mapping[str, Any] | None


class Policy(NamedTuple):
    """A security policy."""

    kind: str
    namespace: str
    spec: Mapping[str, Any]


def is_allowed(policies: Sequence[Policy], namespace: str, call: Call, is_http: bool) -> bool:
    """Decide a call to a Pod of a namespace. The extension of a CUSTOM policy denies everything."""
    applying = [
        policy
        for policy in policies
        if policy.namespace in (namespace, "istio-system")
        and policy.spec.get("selector", {}).get("matchLabels", {}).items() <= call.labels.items()
    ]
    issuers = [rule["issuer"] for policy in applying for rule in policy.spec.get("jwtRules", ())]
    if not (issuers and is_http):
        call = call._replace(token=None)
    elif call.token is not None and call.token["iss"] not in issuers:
        return False
    results: dict[bool, list[bool]] = {True: [], False: []}
    for policy in (policy for policy in applying if policy.kind == "AuthorizationPolicy"):
        allows = policy.spec.get("action", "ALLOW") == "ALLOW"
        without_http = None if is_http else not allows
        results[allows].append(any(_matches(rule, call, without_http) for rule in policy.spec.get("rules", ())))
    return not any(results[False]) and (not results[True] or any(results[True]))


def _matches(rule: Mapping[str, Any], call: Call, without_http: bool | None) -> bool:
    def holds(key: str, values: Sequence[str], others: Sequence[str]) -> bool:
        if without_http is not None and key.startswith("request."):
            return without_http
        actual = list(_values(key, call))
        is_listed, is_excluded = (any(_fits(key, x, y) for x in listed for y in actual) for listed in (values, others))
        return (is_listed or not values) and not is_excluded

    def all_hold(fields: Mapping[str, Any]) -> bool:
        pairs = (
            (key, fields.get(name, ()), fields.get(f"not{name[0].upper()}{name[1:]}", ()))
            for name, key in _ATTRIBUTES.items()
        )
        return all(holds(key, values, others) for key, values, others in pairs if values or others)

    return (
        any(all_hold(item["source"]) for item in rule.get("from") or [{"source": {}}])
        and any(all_hold(item["operation"]) for item in rule.get("to") or [{"operation": {}}])
        and all(holds(item["key"], item.get("values", ()), item.get("notValues", ())) for item in rule.get("when", ()))
    )


def _values(key: str, call: Call) -> Iterator[str]:
    known = {
        "source.ip": "10.1.2.3",
        "destination.port": str(call.port),
        "request.method": call.method,
        "request.path": call.path.partition("?")[0],
        "request.host": call.headers[":authority"].lower(),
        **{f"request.headers[{name}]": value for name, value in call.headers.items()},
    }
    if call.caller is not None:
        known["source.namespace"], known["source.serviceaccount"] = call.caller[0], "/".join(call.caller)
        known["source.principal"] = "cluster.local/ns/{}/sa/{}".format(*call.caller)
    if call.token is not None and "sub" in call.token:
        known["request.auth.principal"] = f"{call.token['iss']}/{call.token['sub']}"
    if key in known:
        yield known[key]
    key = {"request.auth.audiences": "request.auth.claims[aud]"}.get(key, key)
    if key.startswith("request.auth.claims"):
        path = re.findall(r"\[(.+?)\]", key)
        claim: Any = call.token
        for name in path:
            claim = claim.get(name) if isinstance(claim, Mapping) else None
        if isinstance(claim, str):
            yield from claim.split() if path in (["scope"], ["permission"]) else [claim]
        elif isinstance(claim, list):
            yield from claim


def _fits(key: str, pattern: str, value: str) -> bool:
    if key == "source.ip":
        return ipaddress.ip_address(value) in ipaddress.ip_network(pattern)
    if "{" in pattern:
        return bool(re.fullmatch(pattern.replace("{**}", ".*").replace("{*}", "[^/]+"), value))
    if pattern == "*":
        return bool(value)
    if pattern.startswith("*"):
        return value.endswith(pattern[1:])
    return value.startswith(pattern[:-1]) if pattern.endswith("*") else value == pattern
