"""The upgrade notes of 0.8.0. Pure."""

import asyncio
from collections.abc import Iterator

from agent.cli.commands.upgrade.inventory import Inventory, Json, Note, find_values, has, list_items
from mesh.services.labels import POD_UID
from model.namespaces import spelled
from server.endpoints.mesh.policy_warnings import find_open_egress


def _find_open_egress(cluster: Inventory) -> list[str]:
    async def collect() -> list[str]:
        return [f"{found.entries[0]} (after {found.entries[1]})" async for found in find_open_egress(cluster.store)]

    return asyncio.run(collect())


def _find_policy_providers(cluster: Inventory) -> list[str]:
    return cluster.entries("workload-policy", where=has("JWTProviders"))


def _sets_host(entry: Json) -> bool:
    changes = (
        change
        for headers in find_values(entry, "RequestHeaders", "Headers")
        for change in find_values(headers, "Add", "Set")
    )
    return any(isinstance(change, dict) and "host" in map(str.lower, change) for change in changes)


def _find_quotas(cluster: Inventory) -> Iterator[str]:
    for namespace in cluster.store.namespaces.rows:
        if namespace.quotas is not None and namespace.quotas.instances:
            yield f"namespace {spelled(namespace.name)}"


def _find_pods(cluster: Inventory, only_transparent: bool = True) -> list[str]:
    def is_pod(proxy: Json) -> bool:
        is_transparent = (proxy.get("Proxy") or {}).get("Mode") == "transparent"
        return POD_UID in (proxy.get("Meta") or {}) and (is_transparent or not only_transparent)

    return cluster.proxies("connect-proxy", where=is_pod)


def _find_kubernetes_gateways(cluster: Inventory) -> list[str]:
    return cluster.proxies("api-gateway", where=lambda gateway: POD_UID in (gateway.get("Meta") or {}))


def _has_cookie(entry: Json) -> bool:
    return any(policy.get("Field") == "cookie" for policy in list_items(entry, "HashPolicies"))


NOTES = (
    Note(
        "An `Egress` without `OutboundPolicy`",
        "An Egress without OutboundPolicy no longer inherits registry-only, so calls may leave the mesh. Repeat it "
        "there.",
        _find_open_egress,
    ),
    Note(
        "`lictor-envoy@` units run as the user",
        "Sidecars under systemd run as the user lictor-envoy after their restart. Give it access to your sockets and "
        "files.",
    ),
    Note(
        "A new Istio policy or `TrafficTarget` from a file",
        "New policies of Istio from files become workload policies, which only a denial for exactly that service "
        "overrides.",
    ),
    Note(
        "A `jwt-provider` that a `workload-policy` names",
        "The built-in proxy refuses calls to an HTTP service whose policy names a JWT provider. Use Envoy for it.",
        _find_policy_providers,
    ),
    Note(
        "Setting the header `Host`",
        "Setting the header Host takes effect.",
        lambda cluster: cluster.entries(where=_sets_host),
    ),
    Note(
        "denies a caller whose intention requires a JWT",
        "agent/connect/authorize denies callers whose intention requires a JWT.",
        lambda cluster: cluster.entries("service-intentions", where=has("JWT")),
        is_important=False,
    ),
    Note(
        "Snapshots of a cluster that `cluster init` has made contain",
        "Snapshots contain the gossip key and the key of the agents' CA. Encrypt them, or restrict who reads them.",
        Inventory.cluster_if_invited,
        is_important=False,
    ),
    Note(
        "The keys `segment` and `segments`",
        "The keys segment and segments take effect. Remove those of Consul Enterprise until all servers are upgraded.",
    ),
    Note(
        "A quota of instances implies",
        "A quota of instances implies one of OtherBytes. Compare `namespace read -usage`.",
        _find_quotas,
    ),
    Note(
        "Programs in transparent Pods see their callers as 127.0.0.6",
        "Once replaced, these Pods see their callers as 127.0.0.6, and their ports at 127.0.0.1 close. To keep the old "
        "behaviour, set connect_from_localhost.",
        _find_pods,
    ),
    Note(
        "A caller that may call a transparent Pod's main service",
        "Once these Pods are replaced, a caller of the main service reaches all their ports. To keep some closed, list "
        "the others in connect-service-port, or write a policy.",
        _find_pods,
    ),
    Note(
        "New sidecars request 100m CPU",
        "New sidecars request 100m CPU and 128Mi, and are limited to 2 CPUs and 1Gi. Check quotas and autoscalers.",
        lambda cluster: _find_pods(cluster, only_transparent=False),
    ),
    Note(
        "A Pod with an HTTPS probe gets a transparent proxy",
        "A Pod with an HTTPS probe gets a transparent proxy where that is the default, and loses callers outside the "
        "mesh.",
    ),
    Note(
        "A load balancer that 0.7 made for a Gateway of Istio",
        "A load balancer that 0.7 made for a Gateway of Istio may be public; it gets Istio's source ranges.",
        _find_kubernetes_gateways,
    ),
    Note(
        "Gateways of Istio with any selector are run",
        "Gateways of Istio with any selector are run, and new ones share one gateway. Apply the new manifests.",
        _find_kubernetes_gateways,
    ),
    Note(
        "A session cookie is generated only with",
        "In documents of Istio, a session cookie is generated only with `ttl: 0s`.",
        lambda cluster: cluster.entries("service-resolver", where=_has_cookie),
        is_important=False,
    ),
)
