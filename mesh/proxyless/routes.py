"""Translates the routes of a target. gRPC ignores what it does not know, so each such setting is reported."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from mesh.envoy.http.matchers import header_matcher
from mesh.envoy.http.route_filters import FAULT, fault_config
from mesh.envoy.messages import duration, pack
from mesh.naming import NO_CLUSTER
from mesh.proxyless.clusters import GrpcClusters
from mesh.proxyless.resources import group_expressions, is_hidden_header, matches_absent
from mesh.requests import Fault, HashPolicy, HeaderChanges, HeaderMatch, RetryPolicy, Route
from mesh.snapshot.redelivery import SAFE_CONDITIONS

Report = Callable[[str], None]
MAX_RETRIES = 4
MAX_INVERTED = 4
"""Inverted conditions of one route; each doubles the number of its messages."""
_STATUSES = {
    **{name: name for name in ("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable")},
    **dict.fromkeys(("5xx", "gateway-error", "reset", "502", "503", "504"), "unavailable"),
}
"""The conditions of retries, each with the status as which gRPC sees it."""


def translate_route(route: Route, clusters: GrpcClusters, report: Report) -> Iterator[dict[str, Any]]:
    """Yield the messages for a route, none if no call of gRPC matches it; adds its clusters."""
    if not (matches := list(_list_matches(route, report))):
        return
    _report_ignored(route, report)
    message = {"route": _action(route, clusters, report)}
    fault = route.fault
    if (response := route.direct_response) is not None and response.status >= 400:
        fault = replace(fault or Fault(), status=response.status, status_percent=100.0)
    elif response is not None or route.redirect is not None:
        report("a route's Redirect or DirectResponse makes its calls fail")
    if fault is not None:
        message["typed_per_filter_config"] = {FAULT: pack(fault_config(fault))}
    yield from ({"match": match, **message} for match in matches)


def _list_matches(route: Route, report: Report) -> Iterator[dict[str, Any]]:
    match = route.match
    if match.query or (match.methods and "POST" not in match.methods):
        return
    unknown = [item for item in match.headers if is_hidden_header(item.name.lower()) or item.name == "user-agent"]
    unknown += [item for item in match.headers if item.invert and not item.present][MAX_INVERTED:]
    if unknown:
        effect = "is skipped" if route.clusters else "answers regardless of it"
        report(f"gRPC cannot match the header {unknown[0].name[:100]}, so its route {effect}")
        if route.clusters:
            return
    if match.path_regex:
        path = group_expressions({"safe_regex": {"regex": match.path_regex}})
    else:
        path = {"path": match.path_exact} if match.path_exact else {"prefix": match.path_prefix or "/"}
        path["case_sensitive"] = {"value": not match.ignores_case}
    for headers in itertools.product(*(_list_alternatives(item) for item in match.headers if item not in unknown)):
        yield {**path, "headers": list(itertools.chain.from_iterable(headers))}


def _list_alternatives(header: HeaderMatch) -> Iterator[list[dict[str, Any]]]:
    """Yield lists of matchers of which one must hold. The libraries disagree about inverting an absent header."""
    matcher = group_expressions(header_matcher(replace(header, name=header.name.lower())))
    if not matcher.pop("treat_missing_header_as_empty", False):
        yield [matcher]
        return
    is_present = {"name": matcher["name"], "present_match": True}
    yield [is_present, matcher]
    if matches_absent(matcher):
        yield [{**is_present, "invert_match": True}]


def _action(route: Route, clusters: GrpcClusters, report: Report) -> dict[str, Any]:
    weights, hash_on = Counter[str](), route.hash_on
    for share in (item for item in route.clusters if item.weight):
        weights[clusters.add(share.cluster)] += share.weight
        hash_on = clusters.find_hash_policies(share.cluster) or hash_on
    action: dict[str, Any] = {"hash_policy": list(_hash_policies(hash_on, report))}
    if len(weights) > 1:
        shares = [{"name": name, "weight": {"value": weight}} for name, weight in weights.items()]
        action["weighted_clusters"] = {"clusters": shares}
    else:
        action["cluster"] = next(iter(weights), "") or clusters.add(NO_CLUSTER)
    if route.timeout:
        action["max_stream_duration"] = {"max_stream_duration": duration(route.timeout)}
    if route.retry is not None:
        action["retry_policy"] = _retry_policy(route.retry, report)
    return action


def _retry_policy(policy: RetryPolicy, report: Report) -> dict[str, Any] | None:
    """gRPC itself repeats the calls that have not reached a server."""
    conditions = {*policy.conditions, *map(str, policy.status_codes)} - {*SAFE_CONDITIONS, "retriable-status-codes"}
    if unknown := conditions - _STATUSES.keys():
        report(f"retries on {', '.join(sorted(unknown))} have no effect")
    if policy.timeout is not None:
        report("a route's PerTryTimeout has no effect")
    if not (statuses := {_STATUSES[condition] for condition in conditions - unknown}):
        return None
    if policy.attempts > MAX_RETRIES:
        report(f"gRPC retries a call at most {MAX_RETRIES} times")
    backoff = policy.backoff or 0.025
    return {
        "retry_on": ",".join(sorted(statuses)),
        "num_retries": {"value": min(policy.attempts, MAX_RETRIES)},
        "retry_back_off": {"base_interval": duration(backoff), "max_interval": duration(10 * backoff)},
    }


def _hash_policies(policies: Iterable[HashPolicy], report: Report) -> Iterator[dict[str, Any]]:
    for policy in policies:
        if policy.field == "source_ip":
            yield {"filter_state": {"key": "io.grpc.channel_id"}, "terminal": policy.terminal}
        elif policy.field == "header" and not is_hidden_header(policy.name.lower()):
            yield {"header": {"header_name": policy.name.lower()}, "terminal": policy.terminal}
        else:
            report(f"hashing by the {policy.field} {policy.name[:100]} has no effect")


def _report_ignored(route: Route, report: Report) -> None:
    changes = [route.request_headers, route.response_headers]
    changes += (item for share in route.clusters for item in (share.request_headers, share.response_headers))
    settings = {
        "change of headers": any(item != HeaderChanges() for item in changes),
        "rewrite of the path": route.prefix_rewrite or route.path_rewrite or route.regex_rewrite,
        "HostRewrite": route.host,
        "mirror": route.copies,
        "IdleTimeout": route.idle_timeout,
        "CORS": route.cors,
        "SessionPersistence": route.persistence,
        **{f"extension {item.name}": True for item in route.extensions},
    }
    for setting, is_set in settings.items():
        if is_set:
            report(f"a route's {setting} has no effect")
