"""The upgrade notes of 0.9.0 about agents, tokens, checks and queries. Pure."""

import re
from collections import Counter
from collections.abc import Callable, Iterator

from agent.cli.commands.migrate.findings import check_policy
from agent.cli.commands.upgrade.inventory import Inventory, Note, find_values
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY
from model.go.durations import SECOND, DurationError, parse_duration
from model.go.json import encode_json
from model.namespaces import qualified
from model.structs.acl import ACLRole, ACLToken
from model.structs.catalog import HealthCheck
from model.structs.queries import PreparedQuery

_NAMED_RESOURCES = "agent|event|key|node|query|service|session"
_NAMELESS_RULE = re.compile(rf'\b(?:{_NAMED_RESOURCES})(?:_prefix)?"?\s*[:=]?\s*\{{\s*"?policy"?\s*[:=]\s*"')
_LEVEL = re.compile(r'[:=]\s*"(read|write|list)"', re.IGNORECASE)
_NETWORK_CHECKS = ("http", "tcp", "udp", "grpc", "h2ping")


def _has_both_cas(cluster: Inventory) -> bool:
    interfaces = (cluster.setting("TLS", name) or {} for name in ("InternalRPC", "GRPC", "HTTPS"))
    return any(interface.get("CAFile") and interface.get("CAPath") for interface in interfaces)


def _verifies_without_tls(cluster: Inventory) -> bool:
    rpc = cluster.setting("TLS", "InternalRPC") or {}
    return bool(rpc.get("VerifyServerHostname") and not rpc.get("VerifyOutgoing"))


def _has_cloud_secret(cluster: Inventory) -> bool:
    addresses = (*(cluster.setting("RetryJoinLAN") or ()), *(cluster.setting("RetryJoinWAN") or ()))
    return any("secret" in address for address in addresses)


def _has_watch(cluster: Inventory, where: Callable[[dict[str, object]], bool]) -> list[str]:
    return cluster.agent_if(any(map(where, cluster.setting("Watches") or ())))


def _find_script_checks(cluster: Inventory) -> list[str]:
    """Return those on other agents, too, whose settings are unknown."""
    keeping_node = cluster.setting("NodeName") if cluster.setting("EnableRemoteScriptChecks") else None
    return cluster.checks(lambda check: check.type in ("script", "docker") and check.node != keeping_node)


def _has_thresholds(cluster: Inventory) -> bool:
    counts = find_values(cluster.settings, "FailuresBeforeCritical", "FailuresBeforeWarning", "SuccessBeforePassing")
    return any(counts)


def _name_token(token: ACLToken) -> str:
    return f"token {token.accessor_id}" + (f" ({token.description[:60]})" if token.description else "")


def _find_local_tokens(cluster: Inventory) -> Iterator[str]:
    primary = cluster.setting("PrimaryDatacenter")
    if len(cluster.datacenters) > 1 and primary in ("", cluster.setting("Datacenter")):
        acl = cluster.store.acl
        yield from (f"auth method {method.name}" for method in acl.methods if method.token_locality != "global")
        yield from (_name_token(token) for token in acl.tokens if token.local and not token.auth_method)


def _find_repeated_identities(cluster: Inventory) -> Iterator[str]:
    roles = {role.id: role for role in cluster.store.acl.roles}
    for token in cluster.store.acl.tokens:
        holders: list[ACLToken | ACLRole] = [token, *(roles[link.id] for link in token.roles or () if link.id in roles)]
        scopes = {
            (identity.service_name, frozenset(identity.datacenters or ()))
            for holder in holders
            for identity in holder.service_identities or ()
        }
        if len({name for name, _ in scopes}) < len(scopes):
            yield _name_token(token)


def _find_changed_rules(cluster: Inventory) -> Iterator[str]:
    for policy in cluster.store.acl.policies:
        has_capitals = not all(level.islower() for level in _LEVEL.findall(policy.rules))
        if has_capitals or _NAMELESS_RULE.search(policy.rules) or any(check_policy({"Rules": policy.rules})):
            yield f"policy {qualified(policy.name, policy.namespace)}"


def _find_agents_without_services(cluster: Inventory) -> Iterator[str]:
    """Yield the tokens whose policies let them write a node, and say nothing about services."""
    if not cluster.proxies():
        return
    policies = {policy.id: policy.rules for policy in cluster.store.acl.policies}
    for token in cluster.store.acl.tokens:
        rules = "\n".join(policies.get(link.id, "") for link in token.policies or ())
        has_more = token.roles or token.node_identities or token.service_identities or token.templated_policies
        if not has_more and "service" not in rules and re.search(r'node[^}]*"write"', rules):
            yield _name_token(token)


def _find_methods(cluster: Inventory, where: Callable[[dict[str, object]], bool]) -> list[str]:
    return [f"auth method {method.name}" for method in cluster.store.acl.methods if where(method.config or {})]


def _lacks_timeout(check: HealthCheck) -> bool:
    try:
        is_frequent = 0 < parse_duration(check.interval) < 10 * SECOND
    except DurationError:
        return False
    return check.type in _NETWORK_CHECKS and is_frequent and check.timeout in ("", "0s")


def _find_queries(where: Callable[[PreparedQuery], object]) -> Callable[[Inventory], list[str]]:
    return lambda cluster: [f"query {row.name or row.id}" for row in cluster.store.queries.rows if where(row)]


def _find_backups(cluster: Inventory) -> list[str]:
    return cluster.cluster_if_invited() if cluster.store.kv.entries.get(DEFAULT_LOCK_KEY) is not None else []


def _find_spellings(cluster: Inventory) -> Iterator[str]:
    """Yield the nodes on which IDs of instances differ only in case."""
    counts = Counter((row.node, row.service.id.lower()) for row in cluster.store.catalog.instances)
    yield from (f"node {node}" for (node, _), count in counts.items() if count > 1)


NOTES = (
    Note(
        "`ca_path` is ignored where",
        "ca_path is ignored where ca_file is set. Put all certificates into one of them.",
        lambda cluster: cluster.agent_if(_has_both_cas(cluster)),
        restricts=True,
    ),
    Note(
        "`verify_server_hostname` requires TLS",
        "verify_server_hostname requires TLS, even beside verify_outgoing = false.",
        lambda cluster: cluster.agent_if(_verifies_without_tls(cluster)),
        restricts=True,
    ),
    Note(
        "Servers that federate through gateways",
        "Servers that federate through gateways need certificates for NODE.server.DC.DOMAIN.",
        lambda cluster: cluster.agent_if(cluster.setting("ConnectMeshGatewayWANFederationEnabled")),
    ),
    Note(
        "Script checks from the API are removed",
        "If these agents lack enable_script_checks, they remove script checks from the API when they start, so that "
        "the services may count as healthy. Those in files stay.",
        _find_script_checks,
    ),
    Note(
        "Give agents' tokens `service:read`",
        "An agent's token needs service:read. Otherwise a proxy whose own tokens are deleted closes its port.",
        _find_agents_without_services,
    ),
    Note("A certificate for `*.DC.DOMAIN`", "A certificate for *.DC.DOMAIN from the agents' CA counts as a server's."),
    Note(
        "Connections to servers come from `bind_addr`",
        "Connections to servers come from bind_addr. Check the firewalls of hosts with several addresses.",
    ),
    Note(
        "`http_config.response_headers` replaces",
        "http_config.response_headers replaces the UI's own headers, such as Content-Security-Policy.",
        lambda cluster: cluster.agent_if(cluster.setting("HTTPResponseHeaders")),
        is_important=False,
    ),
    Note(
        "`block_endpoints` [also blocks]",
        "block_endpoints also blocks the equivalent endpoints that Consul lacks.",
        lambda cluster: cluster.agent_if(cluster.setting("HTTPBlockEndpoints")),
        is_important=False,
        restricts=True,
    ),
    Note(
        "A group-writable Unix socket",
        "A group-writable Unix socket in a setgid directory gets the agent's group. Name another in "
        "unix_sockets.group.",
        lambda cluster: cluster.agent_if(cluster.setting("UnixSocketMode") and not cluster.setting("UnixSocketGroup")),
    ),
    Note(
        "hides cloud credentials in `retry_join`",
        "agent:read sufficed to see the cloud credentials in retry_join. Replace them.",
        lambda cluster: cluster.agent_if(_has_cloud_secret(cluster)),
    ),
    Note(
        "IDs of services and checks that differ only in case",
        "On nodes without an agent, IDs of services that differ only in case are the same.",
        _find_spellings,
        is_important=False,
    ),
    Note(
        "`cluster init -restore` makes",
        "`cluster init -restore` makes a copy. Add `lictor cluster promote` to your procedure for a disaster.",
        Inventory.cluster_if_invited,
        is_important=False,
    ),
    Note(
        "`cluster backup` marks its directory",
        "`cluster backup` marks its directory. Run it again after you replace that disk.",
        _find_backups,
        is_important=False,
    ),
    Note(
        "Local tokens of the primary datacenter no longer work",
        "Local tokens of this datacenter no longer work in others. If they are used there, replace them with global "
        "ones.",
        _find_local_tokens,
        restricts=True,
    ),
    Note(
        "An identity that a token has twice",
        "An identity that a token has twice applies in exactly the datacenters that are named for it.",
        _find_repeated_identities,
        restricts=True,
    ),
    Note(
        "A rule without a name, such as",
        'A rule without a name, or a level with capitals, grants less or nothing. Write key_prefix "" and "write".',
        _find_changed_rules,
        restricts=True,
    ),
    Note(
        '`BoundAudiences = ""` is an audience',
        'BoundAudiences = "" is an audience that a JWT must have. Write [] for none.',
        lambda cluster: _find_methods(cluster, lambda config: config.get("BoundAudiences") == ""),
        restricts=True,
    ),
    Note(
        "With `OIDCDiscoveryURL`, a JWT is also held",
        "With OIDCDiscoveryURL, a JWT is also held to exp, nbf, iss and aud in another case.",
        lambda cluster: _find_methods(cluster, lambda config: bool(config.get("OIDCDiscoveryURL"))),
        is_important=False,
        restricts=True,
    ),
    Note(
        "Followers report `autopilot.*`",
        "Followers report autopilot.*, members.* and state.* too. Take their maximum, and import the dashboard again.",
    ),
    Note(
        "`+consul.rpc.server.call` in `prefix_filter`",
        "Prefixes such as +consul.rpc.server.call in prefix_filter take effect, and may slow down queries.",
        lambda cluster: cluster.agent_if(cluster.setting("Telemetry", "AllowedPrefixes")),
        is_important=False,
    ),
    Note("Load the rules of `lictor dashboard -alerts` again", "Load the rules of `lictor dashboard -alerts` again."),
    Note(
        "Thresholds are reached one result earlier",
        "Thresholds of checks in files, such as failures_before_critical, are reached one result earlier.",
        lambda cluster: cluster.agent_if(_has_thresholds(cluster)),
    ),
    Note(
        "Thresholds are reached one result earlier",
        "Thresholds of checks from the API, such as FailuresBeforeCritical, are reached one result earlier.",
    ),
    Note(
        "A check without `timeout` has ten seconds",
        "A check without a timeout has ten seconds, even with a shorter interval, so a hanging service is noticed "
        "later.",
        lambda cluster: cluster.checks(_lacks_timeout),
        is_important=False,
    ),
    Note(
        "An alias of another node that is registered through the API",
        "An alias of another node from the API reads with its own token, which needs read for that node and service.",
        lambda cluster: cluster.checks(lambda check: check.type == "alias" and not check.check_id.endswith("-proxy:2")),
    ),
    Note(
        "A gRPC check needs status 200",
        "A gRPC check needs status 200 and gRPC's content type, and sends its TLS server name as :authority.",
        lambda cluster: cluster.checks(lambda check: check.type == "grpc"),
        is_important=False,
    ),
    Note(
        "An event's handler gets each event once",
        "An event's handler gets each event once, instead of the whole list each time.",
        lambda cluster: _has_watch(cluster, lambda watch: watch.get("type") == "event"),
    ),
    Note(
        "Watches whose key contains `//`",
        "Watches whose key contains // or ./ begin to run.",
        lambda cluster: _has_watch(
            cluster, lambda watch: bool(re.search(r"[./]/", f"{watch.get('key')} {watch.get('prefix')}"))
        ),
    ),
    Note(
        "A prepared query with `Service.Peer`",
        "A query for a peer that fails over to another datacenter returns that datacenter's own instances.",
        _find_queries(
            lambda query: (
                query.service.peer and (query.service.failover.datacenters or query.service.failover.nearest_n)
            )
        ),
    ),
    Note(
        "In a prepared query's template, `$$` means",
        "In a template, $$ means $. Write $$$$ to keep two.",
        _find_queries(lambda query: query.template.type and b"$$" in encode_json(query.service)),
    ),
    Note(
        "whose critical checks a query's `IgnoreCheckIDs` names",
        "Proxies call the instances whose critical checks IgnoreCheckIDs names.",
        _find_queries(lambda query: query.service.ignore_check_ids),
        is_important=False,
    ),
)
