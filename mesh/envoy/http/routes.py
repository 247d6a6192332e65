"""Translates route tables, including the authorization of requests."""

import functools
import re
from typing import Any

from envoy.config.route.v3 import route_components_pb2, route_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2
from envoy.extensions.retry.host.previous_hosts.v3 import previous_hosts_pb2
from envoy.extensions.retry.priority.previous_priorities.v3 import previous_priorities_config_pb2

from mesh.envoy.http import delivery_header
from mesh.envoy.http.header_text import escape_header_value
from mesh.envoy.http.jwt import match_route_claim
from mesh.envoy.http.matchers import header_matchers
from mesh.envoy.http.route_filters import RBAC, route_settings
from mesh.envoy.messages import Message, duration, named_config, pack
from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.filters import INTENTION_AUDIT, intention_audit_settings
from mesh.envoy.tap import MARK_PREFIX, tap_rules
from mesh.naming import NO_CLUSTER
from mesh.policies.authorization import Authorization
from mesh.requests import (
    HashPolicy,
    HeaderChanges,
    Mirror,
    QueryMatch,
    Redirect,
    RequestMatch,
    RetryPolicy,
    Route,
    VirtualHost,
    WeightedCluster,
)
from mesh.snapshot.parts import RouteTable
from mesh.snapshot.redelivery import RETRIES
from mesh.taps import TapFilter

_REDIRECTS = {
    301: route_components_pb2.RedirectAction.MOVED_PERMANENTLY,
    302: route_components_pb2.RedirectAction.FOUND,
    303: route_components_pb2.RedirectAction.SEE_OTHER,
    307: route_components_pb2.RedirectAction.TEMPORARY_REDIRECT,
    308: route_components_pb2.RedirectAction.PERMANENT_REDIRECT,
}


def route_table_message(table: RouteTable, taps: tuple[TapFilter, ...] = ()) -> Message:
    """Translate a route table. Authorization is part of it, so that changed intentions affect no listener.

    `taps` are filters for live requests; only tables with authorization have any.
    """
    message = route_pb2.RouteConfiguration(
        name=table.name,
        virtual_hosts=[_virtual_host(host) for host in table.hosts],
        ignore_port_in_host_matching=table.any_port,
        response_headers_to_remove=[delivery_header.HEADER],
    )
    if table.validates_clusters:
        message.validate_clusters.value = True
    if table.authorization is not None:
        rules = access_rules(table.authorization, http=True)
        config = rbac_pb2.RBACPerRoute(rbac={"rules": rules})
        if taps:
            config.rbac.shadow_rules.CopyFrom(tap_rules(taps))
            config.rbac.shadow_rules_stat_prefix = MARK_PREFIX
        message.typed_per_filter_config[RBAC].CopyFrom(pack(config))
        _extend_token_rules(message, table, table.authorization)
        if table.authorization.audit_rules is not None:
            audited = intention_audit_settings(table.authorization)
            message.typed_per_filter_config[INTENTION_AUDIT].CopyFrom(pack(audited))
    return message


def _extend_token_rules(message: Message, table: RouteTable, authorization: Authorization) -> None:
    """Add the table's rules to those of the routes that require tokens, as a route's replace the table's."""
    rules_for = functools.cache(lambda tokens: access_rules(authorization, http=True, tokens=tokens))
    for host, host_message in zip(table.hosts, message.virtual_hosts, strict=True):
        for route, route_message in zip(host.routes, host_message.routes, strict=True):
            if route.tokens:
                config = rbac_pb2.RBACPerRoute(rbac={"rules": rules_for(route.tokens)})
                route_message.typed_per_filter_config[RBAC].CopyFrom(pack(config))


def refusing_table_message(name: str) -> Message:
    """Return a route table that answers every request with 503."""
    route = {"match": {"prefix": "/"}, "direct_response": {"status": 503}}
    return route_pb2.RouteConfiguration(name=name, virtual_hosts=[{"name": name, "domains": ["*"], "routes": [route]}])


def _virtual_host(host: VirtualHost) -> dict[str, Any]:
    return {
        "name": host.name,
        "domains": host.domains,
        "routes": [_route(route, host.request_headers.host) for route in host.routes],
        **_header_options(host.request_headers, host.response_headers),
    }


def _route(route: Route, common_host: str) -> Message:
    message = route_components_pb2.Route(
        name=route.name,
        match=_route_match(route.match),
        **_header_options(route.request_headers, route.response_headers),
    )
    for name, settings in route_settings(route):
        message.typed_per_filter_config[name].CopyFrom(pack(settings))
    if route.redirect is not None:
        _set_redirect(message.redirect, route.redirect, route.match)
        return message
    if route.direct_response is not None:
        message.direct_response.status = route.direct_response.status
        if route.direct_response.body:
            message.direct_response.body.inline_string = route.direct_response.body
        return message
    action, host = message.route, route.host or common_host or route.request_headers.host
    if any(item.cluster == NO_CLUSTER for item in route.clusters):
        action.cluster_not_found_response_code = action.INTERNAL_SERVER_ERROR
    changes_headers = (route.request_headers, route.response_headers) != (HeaderChanges(), HeaderChanges())
    if len(route.clusters) == 1 and not (route.has_splitter and changes_headers):
        (cluster,) = route.clusters
        action.cluster, host = cluster.cluster, host or cluster.request_headers.host
        message.MergeFrom(
            route_components_pb2.Route(**_header_options(cluster.request_headers, cluster.response_headers))
        )
    else:
        action.weighted_clusters.clusters.extend(_weighted_cluster(item) for item in route.clusters)
    if route.prefix_rewrite:
        _set_prefix_rewrite(action, route.match, route.prefix_rewrite)
    if route.path_rewrite:
        _set_regex_rewrite(action.regex_rewrite, "^/.*", route.path_rewrite)
    if route.regex_rewrite is not None:
        action.regex_rewrite.pattern.regex, action.regex_rewrite.substitution = route.regex_rewrite
    if host:
        action.host_rewrite_literal = host
    action.request_mirror_policies.extend(_mirror_policy(item) for item in route.copies)
    if route.host_rewrite:
        action.auto_host_rewrite.value = True
    if route.timeout is not None:
        action.timeout.CopyFrom(duration(route.timeout))
    if route.idle_timeout is not None:
        action.idle_timeout.CopyFrom(duration(route.idle_timeout))
    if route.retry is not None:
        action.retry_policy.CopyFrom(_retry_policy(route.retry))
    action.hash_policy.extend(hash_policy(item) for item in route.hash_on)
    return message


def _set_redirect(action: Message, redirect: Redirect, match: RequestMatch) -> None:
    action.response_code = _REDIRECTS[redirect.status]
    action.scheme_redirect, action.host_redirect = redirect.scheme, redirect.host
    action.port_redirect = redirect.port
    if redirect.path:
        action.path_redirect = redirect.path
    elif redirect.prefix:
        _set_prefix_rewrite(action, match, redirect.prefix)


def _set_prefix_rewrite(action: Message, match: RequestMatch, prefix: str) -> None:
    """Replace the prefix that matched; below a path no slash may be lost or doubled."""
    if not match.path_below:
        action.prefix_rewrite = prefix
    elif match.path_below == "/":
        action.prefix_rewrite = prefix.rstrip("/") + "/"
    elif prefix.rstrip("/"):
        action.prefix_rewrite = prefix.rstrip("/")
    else:
        _set_regex_rewrite(action.regex_rewrite, f"^{re.escape(match.path_below)}/*", "/")


def _set_regex_rewrite(rewrite: Message, pattern: str, text: str) -> None:
    rewrite.pattern.regex = pattern
    rewrite.substitution = text.replace("\\", r"\\")


def _mirror_policy(mirror: Mirror) -> Message:
    share = {"numerator": mirror.share, "denominator": "TEN_THOUSAND"}
    return route_components_pb2.RouteAction.RequestMirrorPolicy(
        cluster=mirror.cluster, runtime_fraction={"default_value": share}
    )


def _weighted_cluster(share: WeightedCluster) -> Message:
    return route_components_pb2.WeightedCluster.ClusterWeight(
        name=share.cluster,
        weight={"value": share.weight},
        host_rewrite_literal=share.request_headers.host or None,
        **_header_options(share.request_headers, share.response_headers),
    )


def _route_match(match: RequestMatch) -> dict[str, Any]:
    result: dict[str, Any] = {
        "headers": header_matchers(match),
        "dynamic_metadata": [match_route_claim(header) for header in match.headers if header.provider],
        "query_parameters": [_query_matcher(condition) for condition in match.query],
    }
    if match.path_exact:
        result["path"] = match.path_exact
    elif match.path_regex:
        result["safe_regex"] = {"regex": match.path_regex}
    elif match.path_below.strip("/"):
        result["path_separated_prefix"] = match.path_below
    else:
        result["prefix"] = match.path_prefix or "/"
    if match.ignores_case:
        result["case_sensitive"] = {"value": False}
    return result


def _query_matcher(match: QueryMatch) -> dict[str, Any]:
    if match.exact:
        return {"name": match.name, "string_match": {"exact": match.exact}}
    if match.regex:
        return {"name": match.name, "string_match": {"safe_regex": {"regex": match.regex}}}
    return {"name": match.name, "present_match": True}


def _header_options(request: HeaderChanges, response: HeaderChanges) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for direction, changes in (("request", request), ("response", response)):
        added = [_header_option(name, value, "APPEND_IF_EXISTS_OR_ADD") for name, value in changes.add]
        added += [_header_option(name, value, "OVERWRITE_IF_EXISTS_OR_ADD") for name, value in changes.set]
        if added:
            result[f"{direction}_headers_to_add"] = added
        if changes.remove:
            result[f"{direction}_headers_to_remove"] = changes.remove
    return result


def _header_option(name: str, value: str, action: str) -> dict[str, Any]:
    return {
        "header": {"key": name, "value": escape_header_value(value)},
        "append_action": action,
        "keep_empty_value": action == "OVERWRITE_IF_EXISTS_OR_ADD",  # Otherwise the caller's own value would stay.
    }


def _retry_policy(policy: RetryPolicy) -> Message:
    # Retries prefer another endpoint; otherwise a dead one would get its share of them too.
    other = named_config("envoy.retry_host_predicates.previous_hosts", previous_hosts_pb2.PreviousHostsPredicate())
    # After several attempts they move on to the next locality or failover target.
    further = previous_priorities_config_pb2.PreviousPrioritiesConfig(update_frequency=RETRIES)
    message = route_components_pb2.RetryPolicy(
        retry_on=",".join((*policy.conditions, *(("retriable-headers",) if policy.undelivered else ()))),
        retriable_headers=[delivery_header.match_undelivered(service) for service in policy.undelivered],
        retry_host_predicate=[other],
        retry_priority=named_config("envoy.retry_priorities.previous_priorities", further),
        host_selection_retry_max_attempts=5,
        num_retries={"value": policy.attempts},
        retriable_status_codes=policy.status_codes,
    )
    if policy.timeout is not None:
        message.per_try_timeout.CopyFrom(duration(policy.timeout))
    if policy.backoff is not None:
        message.retry_back_off.base_interval.CopyFrom(duration(policy.backoff))
    return message


def hash_policy(policy: HashPolicy) -> Message:
    """Translate the part of a request that is hashed."""
    message = route_components_pb2.RouteAction.HashPolicy(terminal=policy.terminal)
    if policy.field == "header":
        message.header.header_name = policy.name
    elif policy.field == "query_parameter":
        message.query_parameter.name = policy.name
    elif policy.field == "cookie":
        message.cookie.name = policy.name
        message.cookie.path = policy.cookie_path
        if policy.cookie_ttl is not None:
            message.cookie.ttl.CopyFrom(duration(policy.cookie_ttl))
    else:
        message.connection_properties.source_ip = True
    return message
