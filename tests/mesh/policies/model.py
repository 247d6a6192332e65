"""Istio's decision about a call, from its reference of AuthorizationPolicy, with lictor's order for intentions."""

import ipaddress
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from mesh.policies.authorization import Rule


class Caller(NamedTuple):
    """The holder of a certificate: a service, with the account of its Pod if it has one."""

    namespace: str
    service: str
    account: str = ""
    peer: str = ""


class Request(NamedTuple):
    """A call; `caller` is None without TLS, `values` are by the keys of conditions, and `tokens` are valid."""

    caller: Caller | None
    port: int
    is_http: bool
    values: Mapping[str, str]
    tokens: Sequence[Mapping[str, Any]]


def is_allowed(policies: Sequence[Any], intentions: Sequence[Rule], default: bool, request: Request) -> bool:
    """Decide by the `Authorization` sections of entries, and by intentions without permissions."""
    applying = [
        item
        for item in policies
        if not item.get("DryRun") and str(request.port) in item.get("Ports", [str(request.port)])
    ]
    if any(_is_matched(item, request) for item in applying if item["Action"] in ("deny", "custom")):
        return False
    intention = next((item for item in intentions if _covers(item, request.caller)), None)
    allowing = [item for item in applying if item["Action"] == "allow"]
    allowing = [item for item in allowing if not item.get("IsFallback")] or allowing[:1]
    if not allowing:
        return default if intention is None else intention.action == "allow"
    if intention is not None and intention.action == "deny" and intention.destination_name != "*":
        return False
    is_named = intention is not None and intention.action == "allow" and intention.source_name != "*"
    return is_named or any(_is_matched(item, request) for item in allowing)


def _covers(intention: Rule, caller: Caller | None) -> bool:
    return (
        caller is not None
        and intention.source_peer == caller.peer
        and intention.source_name in ("*", caller.service)
        and intention.source_ns in ("*", caller.namespace)
    )


def _is_matched(policy: Any, request: Request) -> bool:
    if len(request.tokens) > 1:
        return any(_is_matched(policy, request._replace(tokens=[token])) for token in request.tokens)
    for rule in policy["Rules"]:
        groups = [rule.get("Sources") or [{}], rule.get("Operations") or [{}], [rule]]
        keys = [item["Key"] for group in groups for one in group for item in one.get("Conditions", ())]
        if policy["Action"] == "allow" and not request.is_http and any(key.startswith("request.") for key in keys):
            continue
        if all(
            any(all(_holds(item, request) for item in one.get("Conditions", ())) for one in group) for group in groups
        ):
            return True
    return False


def _holds(condition: Any, request: Request) -> bool:
    key = condition["Key"]
    if key.startswith("request.") and not request.is_http:
        return True
    listed, excluded = (
        any(_fits(key, pattern, value) for pattern in condition.get(field, ()) for value in _values(key, request))
        for field in ("Values", "NotValues")
    )
    return (listed or "Values" not in condition) and not excluded


def _values(key: str, request: Request) -> Iterator[str]:
    known, caller, token = (
        {**request.values, "destination.port": str(request.port)},
        request.caller,
        request.tokens[0] if request.tokens else {},
    )
    if caller is not None and caller.peer:
        known |= {"source.trustDomain": f"{caller.peer}.consul", "source.principal": "!"}
    elif caller is not None:
        namespace, name = (caller.account or f"{caller.namespace}/{caller.service}").split("/")
        known |= {
            "source.principal": f"cluster.local/ns/{namespace}/sa/{name}",
            "source.namespace": namespace,
            "source.serviceAccount": f"{namespace}/{name}",
            "source.trustDomain": "cluster.local",
            "source.service": f"{caller.namespace}/{caller.service}",
        }
        known |= {} if caller.account else {"source.serviceWithoutAccount": known["source.service"]}
    if "sub" in token:
        known["request.auth.principal"] = f"{token['iss']}/{token['sub']}"
    if key in known:
        yield known[key]
    key = {
        "request.auth.audiences": "request.auth.claims[aud]",
        "request.auth.presenter": "request.auth.claims[azp]",
    }.get(key, key)
    if key.startswith("request.auth.claims"):
        claim: Any = token
        for name in re.findall(r"\[(.+?)\]", key):
            claim = claim.get(name) if isinstance(claim, Mapping) else None
        if isinstance(claim, str):
            yield from claim.split() if key.endswith("claims[scope]") else [claim]
        elif isinstance(claim, list):
            yield from claim


def _fits(key: str, pattern: str, value: str) -> bool:
    if key.endswith(".ip"):
        return ipaddress.ip_address(value) in ipaddress.ip_network(pattern, strict=False)
    if key == "request.host":
        pattern, value = pattern.lower(), value.lower()
    if "{*" in pattern:
        return bool(re.fullmatch(pattern.replace("{**}", ".*").replace("{*}", "[^/]+"), value))
    if pattern == "*":
        return bool(value) or key.startswith("request.headers")
    if pattern.startswith("*"):
        return value.endswith(pattern[1:])
    return value.startswith(pattern[:-1]) if pattern.endswith("*") else value == pattern
