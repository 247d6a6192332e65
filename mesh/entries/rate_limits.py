"""Validates and normalizes `rate-limit` entries, and lists the calls that are exempt from limits."""

import ipaddress
import math

import msgspec

from model.errors import InvalidNamespace, RpcError
from model.methods import METHODS
from model.namespaces import ANY_NAMESPACE, check_name
from model.structs.config_entries import GlobalRateLimitConfigEntry, RateLimitMatch
from model.uuids import UUID

GLOBAL = "global"
"""The name of the only entry that is for all calls."""
EXEMPT_METHODS = frozenset(
    (
        # Agents use these to keep their health and services up to date, and sessions alive.
        *("Catalog.Register", "Catalog.Deregister", "Catalog.NodeServiceList", "Health.NodeChecks", "Session.Renew"),
        *("AutoEncrypt.Sign", "ConnectCA.Roots", "ConnectCA.Sign", "Coordinate.Update"),
        *("ConnectCA.Bundle", "ConnectCA.FederatedBundles"),
        # Operators need these to see what happens, and to change limits.
        *("ACL.TokenRead", "Operator.Load", "Operator.RaftGetConfiguration"),
        *("Status.AppliedIndex", "Status.Leader", "Status.Peers", "Status.Ping", "Status.RaftStats"),
    )
)
"""These methods are never limited, nor is reading or writing rate-limit entries."""


def normalize_rate_limit(entry: GlobalRateLimitConfigEntry) -> GlobalRateLimitConfigEntry:
    """Return an entry in its stored form. Raises RpcError."""
    match = entry.match if entry.match != RateLimitMatch() else None
    if match is None and entry.name != GLOBAL:
        raise RpcError(f'a limit for all calls must have the name "{GLOBAL}"; others need a Match')
    if match is not None and (entry.name == GLOBAL or not entry.name or "/" in entry.name):
        raise RpcError(f'a limit with a Match needs a name of its own, without "/" and other than "{GLOBAL}"')
    if entry.config is None:
        raise RpcError("config is required")
    rates = {"readRate": entry.config.read_rate, "writeRate": entry.config.write_rate}
    for field, rate in rates.items():
        if rate is not None and not 0 <= rate < math.inf:
            raise RpcError(f"config.{field} must be a number of calls per second, 0 or more")
    if match is not None:
        if set(rates.values()) == {None}:
            raise RpcError("config.readRate or config.writeRate is required")
        match = msgspec.structs.replace(match, caller=_normalize_caller(match.caller))
        _check_method(match.method)
        _check_namespace(match)
    end = entry.expiration_time
    return msgspec.structs.replace(entry, match=match, expiration_time=None if end is None or end.is_zero else end)


def _normalize_caller(caller: str) -> str:
    if not caller or UUID.fullmatch(caller):
        return caller.lower()
    try:
        return str(ipaddress.ip_address(caller))
    except ValueError:
        raise RpcError("Match.Caller must be the accessor ID of a token, or an IP address") from None


def _check_namespace(match: RateLimitMatch) -> None:
    if match.namespace == ANY_NAMESPACE and not (match.key or match.service):
        raise InvalidNamespace('Match.Namespace can be "*" only with a Key or a Service; other limits need none')
    try:
        check_name(match.namespace, may_be_any=True)
    except InvalidNamespace as error:
        raise error.prefixed("Match.Namespace: ") from None


def _check_method(method: str) -> None:
    if method in EXEMPT_METHODS:
        raise RpcError(f"{method} is never limited: the cluster or its operators need it")
    if method and method not in METHODS and method not in {name.partition(".")[0] for name in METHODS}:
        raise RpcError(f'there is no RPC method "{method}": `lictor top` shows their names, such as KVS.Get')
