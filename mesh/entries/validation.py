"""Validates any configuration entry in isolation, and normalizes it to its stored form."""

from collections.abc import Callable
from typing import Any

import msgspec

from mesh.entries import api_gateways, defaults, gateways, jwt_providers, rate_limits, sameness_groups, traffic
from mesh.entries.intentions import check_entry
from mesh.entries.permissions import uppercase_methods
from mesh.entries.references import check_references
from mesh.entries.workload_policies import normalize_policy
from mesh.intentions import normalize_intentions
from model.errors import InvalidNamespace, RpcError
from model.kinds import SHARED_KINDS
from model.namespaces import DEFAULT_NAMESPACE, stored
from model.structs import config_entries
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    FileSystemCertificateConfigEntry,
    HTTPRouteConfigEntry,
    InlineCertificateConfigEntry,
    TCPRouteConfigEntry,
)
from model.structs.config_rpc import kind_of
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.routing import ServiceResolverConfigEntry, ServiceRouterConfigEntry, ServiceSplitterConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry


def _normalize_intentions(
    entry: config_entries.ServiceIntentionsConfigEntry,
) -> config_entries.ServiceIntentionsConfigEntry:
    if not entry.sources:
        raise RpcError("At least one source is required")
    sources = [msgspec.structs.replace(item, permissions=uppercase_methods(item.permissions)) for item in entry.sources]
    entry = msgspec.structs.replace(entry, sources=sources)
    check_entry(entry)
    return normalize_intentions(entry)


_NORMALIZERS: dict[type, Callable[[Any], Any]] = {
    config_entries.ServiceConfigEntry: defaults.normalize_service_defaults,
    config_entries.ProxyConfigEntry: defaults.normalize_proxy_defaults,
    config_entries.MeshConfigEntry: defaults.normalize_mesh,
    config_entries.ServiceIntentionsConfigEntry: _normalize_intentions,
    ServiceRouterConfigEntry: traffic.normalize_router,
    ServiceSplitterConfigEntry: traffic.normalize_splitter,
    config_entries.IngressGatewayConfigEntry: gateways.normalize_ingress,
    config_entries.TerminatingGatewayConfigEntry: gateways.normalize_terminating,
    JWTProviderConfigEntry: jwt_providers.normalize_provider,
    APIGatewayConfigEntry: api_gateways.normalize_gateway,
    HTTPRouteConfigEntry: api_gateways.normalize_http_route,
    TCPRouteConfigEntry: api_gateways.normalize_tcp_route,
    InlineCertificateConfigEntry: api_gateways.normalize_certificate,
    FileSystemCertificateConfigEntry: api_gateways.normalize_certificate_files,
    BoundAPIGatewayConfigEntry: lambda entry: entry,
    config_entries.GlobalRateLimitConfigEntry: rate_limits.normalize_rate_limit,
    config_entries.SamenessGroupConfigEntry: sameness_groups.normalize_group,
    WorkloadPolicyConfigEntry: normalize_policy,
}


def normalize_entry(entry: Any, has_namespaces: bool = False) -> Any:
    """Return an entry in its stored form. Raises RpcError when it is invalid in isolation."""
    if entry.namespace:
        entry = msgspec.structs.replace(entry, namespace=stored(entry.namespace))
        check_namespace(kind_of(entry), entry.namespace)
    check_references(entry, has_namespaces)
    if isinstance(entry, ServiceResolverConfigEntry):
        return traffic.normalize_resolver(entry, has_namespaces)
    if isinstance(entry, config_entries.ExportedServicesConfigEntry):
        return defaults.normalize_exported_services(entry, has_namespaces)
    if isinstance(entry, config_entries.TrustDomainConfigEntry):
        from mesh.entries.trust_domains import normalize_trust_domain  # Few clusters need its libraries.

        return normalize_trust_domain(entry)
    return _NORMALIZERS[type(entry)](entry)


def check_namespace(kind: str, namespace: str) -> None:
    """Raise InvalidNamespace if a kind of entry cannot be in a namespace."""
    if kind in SHARED_KINDS and stored(namespace):
        raise InvalidNamespace(f'{kind} applies to all namespaces, so it can only be in "{DEFAULT_NAMESPACE}"')
