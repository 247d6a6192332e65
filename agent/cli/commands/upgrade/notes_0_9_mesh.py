"""The upgrade notes of 0.9.0 about the mesh and peers. Pure."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial

from agent.cli.commands.upgrade.inventory import Inventory, Json, Note, find_values, has, list_items, name_service
from mesh.dialects import DIALECT
from mesh.documents.gateway_api.ingress_routes import NAME_MARK
from mesh.documents.istio.added_labels import ADDED_LABELS
from mesh.extensions.rules import PLUGIN
from mesh.services.native import is_grpc_program
from model.go.durations import SECOND, parse_duration
from server.certificate_authority.providers import BUILTIN, MAX_RENEWAL_PERIOD
from server.certificate_authority.settings import normalize_keys

_GATEWAYS = ("mesh-gateway", "ingress-gateway", "terminating-gateway", "api-gateway")
_REFUSING_EXTENSIONS = ("builtin/ext-authz", "builtin/lua", "builtin/wasm")
_MERGED = ("AccessLogs", "Limits", "PassiveHealthCheck")


def _uses_extension(*names: str, is_required: bool = False) -> Callable[[Inventory], list[str]]:
    def uses(row: Json) -> bool:
        extensions = list_items(row, "EnvoyExtensions")
        return any(item.get("Name") in names and (item.get("Required") or not is_required) for item in extensions)

    return lambda cluster: cluster.mesh_settings(uses)


def _find_entries(*kinds: str, where: Callable[[Json], object] = bool) -> Callable[[Inventory], list[str]]:
    return lambda cluster: cluster.entries(*kinds, where=where)


def _selects_added_labels(policy: Json) -> bool:
    return not ADDED_LABELS.isdisjoint((policy.get("Selector") or {}).get("Labels") or ())


def _find_plugins(cluster: Inventory) -> list[str]:
    def has_plugin(policy: Json) -> bool:
        return any(item.get("Name") == PLUGIN for item in list_items(policy, "EnvoyExtensions"))

    return [*_uses_extension(PLUGIN)(cluster), *cluster.entries("workload-policy", where=has_plugin)]


def _has_unlimited_target(row: Json) -> bool:
    extensions = [item for item in list_items(row, "EnvoyExtensions") if item.get("Name") == "builtin/ext-authz"]
    targets = (target for target in find_values(extensions, "Target") if isinstance(target, dict))
    return any(key.lower() == "timeout" and value == "0s" for target in targets for key, value in target.items())


def _find_splitters_with_timeouts(cluster: Inventory) -> list[str]:
    """Return the splitters that lead to services with a short timeout, and to others without any."""
    timeouts = {
        row["Name"]: parse_duration(row.get("RequestTimeout") or "0s") for row in cluster.rows("service-resolver")
    }

    def is_concerned(splitter: Json) -> bool:
        values = [timeouts.get(split.get("Service") or splitter["Name"], 0) for split in splitter.get("Splits") or ()]
        return 0 in values and 0 < max(values) < 15 * SECOND

    return cluster.entries("service-splitter", where=is_concerned)


def _list_ingresses(cluster: Inventory) -> list[str]:
    names = (str(row["Name"]).rpartition(NAME_MARK)[0] for row in cluster.rows("http-route"))
    return sorted({f"Ingress {name}" for name in names if name})


def _find_undeclared_replacements(cluster: Inventory) -> list[str]:
    """Return the entries that show that lictor replaces another mesh, unless Services declare protocols already."""
    if cluster.entries("service-defaults", where=lambda row: row.get("Declared")):
        return []
    return cluster.entries("workload-policy", where=lambda row: row["Name"].startswith("kubernetes-defaults"))


def _has_path_below(route: Json) -> bool:
    return bool(route.get("Ordered")) or "below" in find_values(route, "Match")


def _find_remote_ip_rules(cluster: Inventory) -> list[str]:
    programs = [name_service(service) for service in cluster.instances if is_grpc_program(service)]
    policies = cluster.entries("workload-policy", where=lambda policy: "remote.ip" in find_values(policy, "Key"))
    return [*policies, *programs] if programs and policies else []


def _inverts_comparison(row: Json) -> bool:
    """Return whether a route, or a permission that allows, has an inverted comparison of a header's value."""
    rules = (
        rule for rule in list_items(row, "Routes") + list_items(row, "Permissions") if rule.get("Action") != "deny"
    )
    return any(item.get("Invert") and not item.get("Present") for rule in rules for item in list_items(rule, "Header"))


def _find_reordered_routes(cluster: Inventory) -> list[str]:
    """Return the routes of gateways at which several paths compete."""
    paths: dict[str, set[str]] = {}
    for route in cluster.rows("http-route"):
        for parent in route.get("Parents") or ():
            values = ((match.get("Path") or {}).get("Value") or "/" for match in list_items(route, "Matches"))
            paths.setdefault(parent.get("Name"), set()).update(values)

    def is_reordered(route: Json) -> bool:
        competes = any(len(paths[parent.get("Name")]) > 1 for parent in route.get("Parents") or ())
        return competes and DIALECT not in (route.get("Meta") or {})

    return cluster.entries("http-route", where=is_reordered)


def _find_exposed_at_bind_address(cluster: Inventory) -> list[str]:
    defaults = cluster.rows("proxy-defaults")

    def is_concerned(proxy: Json) -> bool:
        return has("bind_address")([proxy, defaults]) and has("Expose")([proxy, defaults])

    return cluster.proxies("connect-proxy", where=is_concerned)


def _has_own_wan_address(gateway: Json) -> bool:
    addresses = {name: item.get("Address") for name, item in (gateway.get("TaggedAddresses") or {}).items()}
    return addresses.get("wan") not in (None, "", gateway.get("Address"))


def _find_merged_settings(cluster: Inventory) -> Iterator[str]:
    """Yield what sets a block that something else sets, too."""
    for key in _MERGED:
        central = cluster.entries("proxy-defaults", "service-defaults", where=has(key))
        repeated = cluster.entries("service-defaults", where=partial(_repeats, key))
        own = cluster.proxies(where=has(key))
        yield from (*repeated, *((*central, *own) if central and own else ()))


def _repeats(key: str, row: Json) -> bool:
    return len(list(find_values(row, key))) > 1


def _find_spellings(cluster: Inventory) -> list[str]:
    counts = Counter(map(str.lower, cluster.entries()))
    return [name for name in cluster.entries() if counts[name.lower()] > 1]


def _has_empty_permission(entry: Json) -> bool:
    return any(not has("HTTP", "JWT")(permission) for permission in list_items(entry, "Permissions"))


def _has_permission_after_jwt(entry: Json) -> bool:
    lists = find_values(entry, "Permissions")
    return any(item.get("Action") == "allow" and has("JWT")(item) for items in lists for item in items[:-1])


def _has_single_named_listener(gateway: Json) -> bool:
    listeners = gateway.get("Listeners") or []
    ports = Counter(listener.get("Port") for listener in listeners)
    return any(ports[item.get("Port")] == 1 and item.get("Hostname") and has("TLS")(item) for item in listeners)


def _find_destinations_with_instances(cluster: Inventory) -> list[str]:
    names = {service.service for service in cluster.instances}
    return cluster.entries("service-defaults", where=lambda row: row.get("Destination") and row["Name"] in names)


def _read_ca_settings(cluster: Inventory) -> Json:
    config = cluster.store.connect_ca.config
    return normalize_keys(config.config) if config is not None and config.provider == BUILTIN else {"rootcert": " "}


def _find_ending_root(cluster: Inventory) -> list[str]:
    root = cluster.store.connect_ca.active_root()
    if root is None or _read_ca_settings(cluster).get("rootcert"):
        return []
    return [f"root {root.id}"] if root.not_after.unix < time.time() + MAX_RENEWAL_PERIOD else []


def _find_ca(where: Callable[[Json], object]) -> Callable[[Inventory], list[str]]:
    return lambda cluster: ["the CA's configuration"] if where(_read_ca_settings(cluster)) else []


def _list_exports(cluster: Inventory) -> list[Json]:
    return list_items(cluster.rows("exported-services"), "Services")


def _find_narrowed_exports(cluster: Inventory) -> Iterator[str]:
    exports = _list_exports(cluster)
    for_all = [consumer for row in exports if row["Name"] == "*" for consumer in row.get("Consumers") or ()]
    for row in exports:
        if row["Name"] != "*" and any(consumer not in (row.get("Consumers") or ()) for consumer in for_all):
            yield f"service {row['Name']}"


def _find_exported_subsets(cluster: Inventory) -> list[str]:
    names = {row["Name"] for row in _list_exports(cluster)}

    def is_concerned(entry: Json) -> bool:
        return has("DefaultSubset", "ServiceSubset")(entry) and not names.isdisjoint(("*", entry["Name"]))

    return cluster.entries("service-resolver", "service-splitter", where=is_concerned)


def _list_peerings(cluster: Inventory) -> list[str]:
    return [f"peer {row.name}" for row in cluster.store.peerings.rows]


NOTES = (
    Note(
        "An Envoy that rejects its listener or routes",
        "An Envoy that rejects its listener or routes stops admitting calls once a right is taken away. First correct "
        "the rejections that `lictor check` shows on the hosts of proxies.",
    ),
    Note(
        "`intention delete web api` without such an intention",
        "`intention delete` without such an intention locks the caller out if a policy from a file admits it.",
    ),
    Note(
        "A gRPC server denies all calls while a rule on `remote.ip`",
        "A gRPC server denies all calls while a rule on remote.ip applies to it. Write source.ip.",
        _find_remote_ip_rules,
        restricts=True,
    ),
    Note(
        "A required extension that can refuse calls",
        "A required extension that can refuse calls closes the ports at which it cannot run: those of a built-in "
        "proxy, and TCP ports for an HttpService.",
        _uses_extension(*_REFUSING_EXTENSIONS, is_required=True),
        restricts=True,
    ),
    Note(
        "`ext-authz` is asked after the intentions",
        "ext-authz is asked after the intentions, so its headers no longer satisfy them. InsertOptions.Location = "
        '"First" restores that.',
        _uses_extension("builtin/ext-authz"),
        restricts=True,
    ),
    Note(
        "A `Timeout` of `0s` for the target of `ext-authz`",
        "A Timeout of 0s for the target of ext-authz means no limit, not one second.",
        lambda cluster: cluster.mesh_settings(_has_unlimited_target),
        is_important=False,
    ),
    Note(
        "A short `RequestTimeout` no longer applies behind a splitter",
        "A RequestTimeout below 15 seconds no longer applies behind these splitters. Set it in a route to keep it.",
        _find_splitters_with_timeouts,
        is_important=False,
    ),
    Note(
        "`builtin/aws/lambda` ignores `Region`",
        "Lambda functions get their region from the ARN, and a terminating gateway that lists one invokes it.",
        _uses_extension("builtin/aws/lambda"),
        is_important=False,
    ),
    Note(
        "Outbound patches of all clusters",
        "Outbound patches of all clusters also reach original-destination; those for another namespace no local "
        "namesake.",
        _uses_extension("builtin/property-override"),
        is_important=False,
    ),
    Note(
        "An inverted header comparison needs the header",
        "An inverted header comparison needs the header. For requests without it, add a rule with Present and Invert.",
        _find_entries("service-router", "service-intentions", where=_inverts_comparison),
        restricts=True,
    ),
    Note(
        "API gateways [prefer the longest path]",
        'API gateways prefer the longest path. "Meta": {"lictor-dialect": "kubernetes"} keeps the earlier order.',
        _find_reordered_routes,
    ),
    Note(
        "Exposed paths and checks listen at a sidecar's `bind_address`",
        "Exposed paths and checks listen at a sidecar's bind_address, so with 0.0.0.0 at all addresses.",
        _find_exposed_at_bind_address,
    ),
    Note(
        "A gateway with `-register` also listens at a `-wan-address`",
        "A gateway with -register also listens at a -wan-address of its own host, unless it has -bind-address.",
        lambda cluster: cluster.proxies(*_GATEWAYS, where=_has_own_wan_address),
    ),
    Note(
        "Gateways also listen at `envoy_gateway_bind_addresses`",
        "Gateways also listen at those envoy_gateway_bind_addresses that were skipped. Remove any that you do not "
        "want.",
        lambda cluster: cluster.mesh_settings(has("envoy_gateway_bind_addresses")),
    ),
    Note(
        'A registration by the API with `MutualTLSMode = "permissive"`',
        "A registration by the API with permissive mTLS needs AllowEnablingPermissiveMutualTLS, or mesh:write.",
    ),
    Note(
        "The `MeshGateway` of `UpstreamConfig.Overrides` wins",
        "The MeshGateway of UpstreamConfig.Overrides wins over the proxy's.",
        _find_entries("service-defaults", where=lambda row: has("MeshGateway")(list_items(row, "Overrides"))),
    ),
    Note(
        "Settings are [merged field by field]",
        "AccessLogs, limits and passive health checks are merged field by field, instead of replacing each other.",
        _find_merged_settings,
    ),
    Note(
        "Writing or deleting the entry `Web`",
        "Names of entries ignore case. Of two that differ only in that, each is reached by its exact name; keep one.",
        _find_spellings,
    ),
    Note(
        "a permission of `ServiceIntentions` whose lists are all empty",
        "A permission whose lists are all empty is refused when it is written again; from Kubernetes, it allows "
        "nothing.",
        _find_entries("service-intentions", where=_has_empty_permission),
        restricts=True,
    ),
    Note(
        "a request that lacks only the `JWT` of a permission",
        "Where the default denies, no later permission allows a request that lacks only the JWT of an earlier one. "
        "List alternative tokens in one permission.",
        _find_entries("service-intentions", where=_has_permission_after_jwt),
        restricts=True,
    ),
    Note(
        "SMI's `pathRegex` matches the start of a path",
        "Once an HTTPRouteGroup is written again, its pathRegex also allows and routes the paths that begin like it. "
        "End it with $ to keep its meaning.",
        lambda cluster: cluster.documents("HTTPRouteGroup"),
    ),
    Note(
        "A `TrafficTarget` allows its requests at an undeclared port, and beside a rule for UDP",
        "Once it is written again, the default port of its Pods speaks HTTP unless it declares another protocol, and "
        "the requests that it names pass there. Remove the rules that should stay without effect.",
        lambda cluster: cluster.documents("TrafficTarget"),
    ),
    Note(
        "Calls to a `ServiceEntry` no longer leave in plain text despite a rule for TLS",
        "Calls to these hosts are encrypted where a document says so, and fail if lictor lacks that kind of TLS. "
        "`lictor migrate check -kubernetes` names such documents. Once a rule is written again, other namespaces use "
        "its TLS, too; and if the host's name is an alias of a Service, that Service must be the entry's endpoint.",
        lambda cluster: cluster.documents("ServiceEntry"),
        restricts=True,
    ),
    Note(
        "Istio's documents select Pods by the labels that Istio adds",
        "Policies that deny, and strict mutual TLS, now also apply to the Pods to which Istio would have added these "
        "labels. Other documents do once they are written again.",
        _find_entries("workload-policy", where=_selects_added_labels),
        restricts=True,
    ),
    Note(
        "A service's own plugin for HTTP is not skipped",
        "A service with such a plugin and no port for HTTP refuses all calls: set its protocol, or let the plugin "
        "match only outbound calls. The built-in proxy refuses the calls that a plugin should see.",
        _find_plugins,
        restricts=True,
    ),
    Note(
        "Where a plugin for HTTP runs at an undeclared port, callers cannot avoid it",
        "Give the ports of these plugins' Services that carry no HTTP the appProtocol tcp. A plugin for one Service "
        "that should also guard the other ports of its Pods needs a selector before it is written again.",
        _find_plugins,
        restricts=True,
    ),
    Note(
        "Under `-replace`, the Services in `default` get",
        "Ports of Services in default with a name such as http-… or grpc-…, or with such an appProtocol, now speak "
        "that protocol. Rename those that carry another.",
        _find_undeclared_replacements,
    ),
    Note(
        "Ingresses close the paths that ingress-nginx would not have passed on",
        "Paths of Ingresses with patterns, rewrites or redirects are closed: `lictor migrate check` lists them. "
        "Backends get only the client's address in X-Forwarded-For.",
        _list_ingresses,
        restricts=True,
    ),
    Note(
        "Gateways with routes of Kubernetes or Istio match normalized paths",
        "Gateways match the routes of Kubernetes and Istio by normalized paths, and pass on /a/../b as /b.",
        _find_entries("http-route", where=lambda row: DIALECT in (row.get("Meta") or ()) or _has_path_below(row)),
        is_important=False,
        restricts=True,
    ),
    Note(
        "Calls follow a Service's `internalTrafficPolicy`",
        "Calls of Pods follow internalTrafficPolicy, sessionAffinity and trafficDistribution. With Local, they fail on "
        "a node without an instance.",
    ),
    Note(
        "At an ingress gateway, a service with its own certificate",
        "At an ingress gateway, a service with its own certificate is reached only by TLS with its server name.",
        _find_entries("ingress-gateway", where=lambda row: has("SDS")(list_items(row, "Services"))),
        restricts=True,
    ),
    Note(
        "Some calls that entries and intentions allow begin to work",
        "Allowed calls to the instances of a service that also has a Destination begin to work.",
        _find_destinations_with_instances,
    ),
    Note(
        "An API gateway's only listener at a port",
        "An API gateway's only listener at a port accepts any server name, and still checks the Host.",
        _find_entries("api-gateway", where=_has_single_named_listener),
    ),
    Note(
        "A terminating gateway calls critical instances",
        "A terminating gateway calls critical instances if there are no others, except those in maintenance.",
        _find_entries("terminating-gateway", where=has("Services")),
    ),
    Note(
        "A subset with `OnlyPassing`",
        "A subset with OnlyPassing also leaves out instances with statuses such as unknown.",
        _find_entries("service-resolver", where=has("OnlyPassing")),
        is_important=False,
    ),
    Note(
        "Mesh gateways send calls that name no subset",
        "Mesh gateways send calls that name no subset to the DefaultSubset.",
        lambda cluster: cluster.entries(where=has("DefaultSubset")) if cluster.proxies("mesh-gateway") else [],
        is_important=False,
    ),
    Note(
        "A central `DialedDirectly` covers",
        "A central DialedDirectly covers critical instances, and such calls obey ConnectTimeout.",
        _find_entries("proxy-defaults", "service-defaults", where=has("DialedDirectly")),
        is_important=False,
    ),
    Note(
        "A generated root [is replaced]",
        "This root ends within 90 days, so the leader replaces it. Whoever has a fixed copy needs the new one.",
        _find_ending_root,
    ),
    Note(
        "A new `RootCert` is trusted with all of its certificates",
        "When RootCert is next changed, all of its certificates are trusted, not only the first.",
        _find_ca(lambda settings: str(settings.get("rootcert")).count("BEGIN") > 1),
    ),
    Note(
        "`DisableCrossSigning` in the CA's current configuration",
        "DisableCrossSigning refuses the next root, unless that has ForceWithoutCrossSigning.",
        _find_ca(lambda settings: settings.get("disablecrosssigning")),
        is_important=False,
    ),
    Note(
        "Deleting a proxy's token no longer cuts it off",
        "Deleting a proxy's token no longer cuts it off. Delete the Pod, or take the service from the host.",
    ),
    Note(
        "An export by name [overrides the wildcard]",
        "An export by name overrides the wildcard. Add the wildcard's peers to it if they call the service.",
        _find_narrowed_exports,
        restricts=True,
    ),
    Note(
        "A peer's connections follow the subsets",
        "A peer's connections follow the subsets of an exported service's resolver and splitter.",
        _find_exported_subsets,
    ),
    Note(
        "Peers get more only with the feature gate",
        "Peers get the details of nodes, and calls by routers and redirects, only with the gate peering-full-exports.",
        _list_peerings,
        is_important=False,
    ),
    Note(
        "[sees no imports]",
        "A token that may write no service, and cannot read every service and node, sees no imports. Check that of "
        "DNS.",
        lambda cluster: _list_peerings(cluster) if len(cluster.store.acl.tokens) else [],
        restricts=True,
    ),
)
