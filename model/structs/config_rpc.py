"""Requests and replies about configuration entries and federation states."""

import functools
from typing import Annotated, Any

import msgspec

from model.codec.wire import (
    HIDDEN,
    OMIT,
    WIRE_OMIT,
    RequestNamespace,
    Wire,
    WireError,
    compile_fields_from_wire,
    compile_fields_to_wire,
    compile_raw_string_form,
    from_wire,
    pack_builtins,
    raw_bytes,
    to_wire,
    unpack_sequence,
)
from model.go.time import ZERO_TIME, GoTime
from model.kinds import EntryKind
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    FileSystemCertificateConfigEntry,
    HTTPRouteConfigEntry,
    InlineCertificateConfigEntry,
    TCPRouteConfigEntry,
)
from model.structs.base import Meta, Query
from model.structs.catalog import (
    AccessLogsConfig,
    CheckServiceNode,
    EnvoyExtension,
    ExposeConfig,
    MeshGatewayConfig,
    PeeredServiceName,
    ServiceID,
    TransparentProxyConfig,
)
from model.structs.config_entries import (
    DestinationConfig,
    ExportedServicesConfigEntry,
    GlobalRateLimitConfigEntry,
    IngressGatewayConfigEntry,
    MeshConfigEntry,
    ProxyConfigEntry,
    SamenessGroupConfigEntry,
    ServiceConfigEntry,
    ServiceIntentionsConfigEntry,
    TerminatingGatewayConfigEntry,
    TrustDomainConfigEntry,
)
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.routing import ServiceResolverConfigEntry, ServiceRouterConfigEntry, ServiceSplitterConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry


class ConfigEntryQuery(Query, frozen=True):
    """Arguments of `ConfigEntry.Get`, `ConfigEntry.List`.

    Only a caller that `knows_audit` gets the intentions in audit mode: any other would take them for enforced ones.
    """

    datacenter: str = ""
    kind: str = ""
    name: str = ""
    knows_audit: Annotated[bool, WIRE_OMIT] = False
    ignores_case: Annotated[bool, WIRE_OMIT] = False
    """Whether an entry with another spelling of the name will do. Proxies follow only their own."""


class ConfigEntryListAllRequest(Query, frozen=True):
    """Arguments of `ConfigEntry.ListAll`; see `ConfigEntryQuery`."""

    datacenter: str = ""
    kinds: list[str] | None = None
    knows_audit: Annotated[bool, WIRE_OMIT] = False


class ConfigEntryDeleteResponse(Wire, frozen=True):
    """Reply of `ConfigEntry.Delete`."""

    deleted: bool = False


class ServiceConfigRequest(Query, frozen=True):
    """Arguments of `ConfigEntry.ResolveServiceConfig`."""

    datacenter: str = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    mode: str = ""
    name: str = ""
    upstream_ids: list[ServiceID] | None = None
    upstreams: list[str] | None = None
    upstream_service_names: Annotated[list[PeeredServiceName] | None, WIRE_OMIT] = None
    knows_service_names: Annotated[bool, WIRE_OMIT] = False
    """Whether the sender has the field `UpstreamServiceNames`, which is null for a proxy that lists no upstreams."""


_request_writer = functools.cache(lambda: compile_fields_to_wire(ServiceConfigRequest))
_request_reader = functools.cache(lambda: compile_fields_from_wire(ServiceConfigRequest))


def _decode_service_config_request(value: Any) -> Any:
    if isinstance(value, dict) and "UpstreamServiceNames" in value:
        value = {**value, "KnowsServiceNames": True}
    return _request_reader()(value)


ServiceConfigRequest.WIRE_FORM = (lambda request: _request_writer()(request), _decode_service_config_request)


class PeeredUpstreamConfig(Wire, frozen=True):
    """Like `OpaqueUpstreamConfig`, in the form of Consul 1.15 and later."""

    config: dict[str, Any] | None = None
    upstream: PeeredServiceName = PeeredServiceName()


class OpaqueUpstreamConfig(Wire, frozen=True):
    """Resolved settings for one upstream."""

    config: dict[str, Any] | None = None
    upstream: ServiceID = ServiceID()


class ServiceConfigResponse(Meta, frozen=True):
    """Reply of `ConfigEntry.ResolveServiceConfig`."""

    access_logs: Annotated[AccessLogsConfig, WIRE_OMIT] = AccessLogsConfig()
    destination: DestinationConfig = DestinationConfig()
    envoy_extensions: Annotated[list[EnvoyExtension] | None, WIRE_OMIT] = None
    expose: ExposeConfig = ExposeConfig()
    inherits_paths: Annotated[bool, WIRE_OMIT] = False
    """Whether the feature gate `inherit-exposed-paths` is enabled."""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    meta: dict[str, str] | None = None
    mode: str = ""
    mutual_tls_mode: Annotated[str, WIRE_OMIT] = ""
    proxy_config: dict[str, Any] | None = None
    transparent_proxy: TransparentProxyConfig = TransparentProxyConfig()
    upstream_configs: Any = None
    """A list of `PeeredUpstreamConfig`, or the settings by name; see `mesh.services.upstream_settings`."""
    upstream_id_configs: list[OpaqueUpstreamConfig] | None = None


ServiceConfigResponse.WIRE_FORM = compile_raw_string_form(ServiceConfigResponse)


class FederationState(Wire, frozen=True):
    """The mesh gateways of one datacenter, as others see them."""

    datacenter: str = ""
    mesh_gateways: Annotated[list[CheckServiceNode] | None, OMIT] = None
    primary_modify_index: int = 0
    updated_at: GoTime = ZERO_TIME
    create_index: int = 0
    modify_index: int = 0


class FederationStateRequest(Wire, frozen=True):
    """Arguments of `FederationState.Apply`."""

    datacenter: str = ""
    op: str = ""
    state: FederationState | None = None
    token: Annotated[str, HIDDEN] = ""


class FederationStateQuery(Query, frozen=True):
    """Arguments of `FederationState.Get`."""

    datacenter: str = ""
    target_datacenter: str = ""


class FederationStateResponse(Meta, frozen=True):
    """Reply of `FederationState.Get`."""

    state: FederationState | None = None


class IndexedFederationStates(Meta, frozen=True):
    """Reply of `FederationState.List`."""

    states: list[FederationState] | None = None


ConfigEntry = (
    ServiceConfigEntry
    | ProxyConfigEntry
    | ServiceRouterConfigEntry
    | ServiceSplitterConfigEntry
    | ServiceResolverConfigEntry
    | IngressGatewayConfigEntry
    | TerminatingGatewayConfigEntry
    | ServiceIntentionsConfigEntry
    | MeshConfigEntry
    | ExportedServicesConfigEntry
    | JWTProviderConfigEntry
    | APIGatewayConfigEntry
    | BoundAPIGatewayConfigEntry
    | HTTPRouteConfigEntry
    | TCPRouteConfigEntry
    | InlineCertificateConfigEntry
    | FileSystemCertificateConfigEntry
    | GlobalRateLimitConfigEntry
    | SamenessGroupConfigEntry
    | TrustDomainConfigEntry
    | WorkloadPolicyConfigEntry
)
"""Any configuration entry; `mesh` and `exported-services` have no kind field on the wire."""

CONFIG_ENTRY_KINDS: dict[str, type[ConfigEntry]] = {
    EntryKind.SERVICE_DEFAULTS: ServiceConfigEntry,
    EntryKind.PROXY_DEFAULTS: ProxyConfigEntry,
    EntryKind.SERVICE_ROUTER: ServiceRouterConfigEntry,
    EntryKind.SERVICE_SPLITTER: ServiceSplitterConfigEntry,
    EntryKind.SERVICE_RESOLVER: ServiceResolverConfigEntry,
    EntryKind.INGRESS_GATEWAY: IngressGatewayConfigEntry,
    EntryKind.TERMINATING_GATEWAY: TerminatingGatewayConfigEntry,
    EntryKind.SERVICE_INTENTIONS: ServiceIntentionsConfigEntry,
    EntryKind.MESH: MeshConfigEntry,
    EntryKind.EXPORTED_SERVICES: ExportedServicesConfigEntry,
    EntryKind.JWT_PROVIDER: JWTProviderConfigEntry,
    EntryKind.API_GATEWAY: APIGatewayConfigEntry,
    EntryKind.BOUND_API_GATEWAY: BoundAPIGatewayConfigEntry,
    EntryKind.HTTP_ROUTE: HTTPRouteConfigEntry,
    EntryKind.TCP_ROUTE: TCPRouteConfigEntry,
    EntryKind.INLINE_CERTIFICATE: InlineCertificateConfigEntry,
    EntryKind.FILE_SYSTEM_CERTIFICATE: FileSystemCertificateConfigEntry,
    EntryKind.RATE_LIMIT: GlobalRateLimitConfigEntry,
    EntryKind.SAMENESS_GROUP: SamenessGroupConfigEntry,
    EntryKind.TRUST_DOMAIN: TrustDomainConfigEntry,
    EntryKind.WORKLOAD_POLICY: WorkloadPolicyConfigEntry,
}
KINDS_BY_TYPE: dict[type, str] = {entry_type: kind for kind, entry_type in CONFIG_ENTRY_KINDS.items()}


def kind_of(entry: ConfigEntry) -> str:
    """Return the kind of an entry, even if its struct does not have the field."""
    if isinstance(entry, MeshConfigEntry):
        return EntryKind.MESH
    if isinstance(entry, ExportedServicesConfigEntry):
        return EntryKind.EXPORTED_SERVICES
    return entry.kind


def with_kind(entry: Any) -> Any:
    """Return an entry with its field `Kind`, which Consul leaves empty in the deletions of some kinds."""
    if kind_of(entry):
        return entry
    return msgspec.structs.replace(entry, kind=str(KINDS_BY_TYPE[type(entry)]))


def entry_class(kind: object) -> type[ConfigEntry]:
    """Return the struct for a kind of entry; raises WireError for an unknown kind."""
    cls = CONFIG_ENTRY_KINDS.get(kind) if isinstance(kind, str) else None
    if cls is None:
        raise WireError(f"invalid config entry kind: {str(kind)[:64]!r}")
    return cls


class ConfigEntryRequest(Wire, frozen=True):
    """Command and arguments to write or delete an entry; `op` is upsert, upsert-cas, delete or delete-cas."""

    op: str = ""
    datacenter: str = ""
    entry: Any = None
    judged_at: int = 0
    """In the log: one more than the applied index when the leader validated the change against all entries."""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class ConfigDocumentsRequest(Wire, frozen=True):
    """Arguments of `ConfigEntry.ApplyDocuments`; `body` is JSON, as in the HTTP API."""

    datacenter: str = ""
    body: bytes = b""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""
    refuses_exports: Annotated[bool, WIRE_OMIT] = False
    """Set by a secondary datacenter that does not share the primary's `exported-services`."""


class ConfigDocumentsResponse(Wire, frozen=True):
    """Reply of `ConfigEntry.ApplyDocuments`, as JSON."""

    body: bytes = b""


class ConfigDocument(Wire, frozen=True):
    """A stored document, without its text; `source` is "" for those that users write. `entries` are compiled
    from it, such as service-router/web.
    """

    source: str = ""
    group: str = ""
    kind: str = ""
    namespace: str = ""
    name: str = ""
    entries: list[str] | None = None


class IndexedConfigDocuments(Meta, frozen=True):
    """Reply of `ConfigEntry.ListDocuments`."""

    documents: list[ConfigDocument] | None = None


class PolicyWarning(Wire, frozen=True):
    """A rule that admits more than it seems to, and what to do about it."""

    text: str = ""
    advice: str = ""


class PolicyWarnings(Wire, frozen=True):
    """Reply of `ConfigEntry.PolicyWarnings`."""

    warnings: list[PolicyWarning] | None = None


class ConfigEntryResponse(Meta, frozen=True):
    """Reply of `ConfigEntry.Get`: the entry, or None."""

    entry: Any = None


class IndexedConfigEntries(Meta, frozen=True):
    """Reply of `ConfigEntry.List`: the entries of one kind."""

    kind: str = ""
    entries: list[Any] | None = None


class IndexedGenericConfigEntries(Meta, frozen=True):
    """Reply of `ConfigEntry.ListAll`: entries of several kinds."""

    entries: list[Any] | None = None


# These four travel as one raw string of several msgpack values, because the class of an entry depends on its kind.


def _meta_map(value: Meta) -> dict[str, Any]:
    map_: dict[str, Any] = _META_TO_WIRE(value)
    return map_


_META_TO_WIRE = compile_fields_to_wire(Meta)


def _meta_fields(value: object) -> dict[str, Any]:
    meta = from_wire(Meta, value)
    return {name: getattr(meta, name) for name in Meta.__struct_fields__}


def _has_single_floats(entry: object) -> bool:
    """Return whether the floats of an entry (the weights of a splitter, which has no others) are
    single-precision.
    """
    return isinstance(entry, ServiceSplitterConfigEntry)


def _request_to_wire(value: ConfigEntryRequest) -> bytes:
    body = {
        "Datacenter": value.datacenter,
        "Entry": to_wire(value.entry),
        **({"JudgedAt": value.judged_at} if value.judged_at else {}),
        **({"Namespace": value.namespace} if value.namespace else {}),
        "Op": value.op,
        "Token": value.token,
    }
    return pack_builtins(kind_of(with_kind(value.entry))) + pack_builtins(body, _has_single_floats(value.entry))


def _request_from_wire(value: object) -> ConfigEntryRequest:
    parts = unpack_sequence(raw_bytes(value, "ConfigEntryRequest"), 2, 2)
    cls = entry_class(parts[0])
    body = parts[1]
    if not isinstance(body, dict):
        raise WireError("ConfigEntryRequest: expected a map")
    texts = {key: body.get(key) or "" for key in ("Datacenter", "Namespace", "Op", "Token")}
    if not all(isinstance(text, str) for text in texts.values()):
        raise WireError("ConfigEntryRequest: Datacenter, Namespace, Op and Token must be text")
    judged_at = body.get("JudgedAt", 0)
    if not isinstance(judged_at, int):
        raise WireError("ConfigEntryRequest: JudgedAt must be a number")
    entry = from_wire(cls, body.get("Entry"))
    return ConfigEntryRequest(texts["Op"], texts["Datacenter"], entry, judged_at, texts["Token"], texts["Namespace"])


def _response_to_wire(value: ConfigEntryResponse) -> bytes:
    if value.entry is None:
        return pack_builtins("") + pack_builtins(_meta_map(value))
    entry = pack_builtins(to_wire(value.entry), _has_single_floats(value.entry))
    return pack_builtins(kind_of(value.entry)) + entry + pack_builtins(_meta_map(value))


def _response_from_wire(value: object) -> ConfigEntryResponse:
    parts = unpack_sequence(raw_bytes(value, "ConfigEntryResponse"), 3, 2)
    if parts[0] and len(parts) < 3:
        raise WireError("ConfigEntryResponse: the entry is missing")
    entry = from_wire(entry_class(parts[0]), parts[1]) if parts[0] else None
    return ConfigEntryResponse(entry=entry, **_meta_fields(parts[-1]))


def _list_to_wire(value: IndexedConfigEntries) -> bytes:
    entries = [to_wire(entry) for entry in value.entries or ()]
    body = {"Entries": entries, "Kind": value.kind, **_meta_map(value)}
    single = any(map(_has_single_floats, value.entries or ()))
    return pack_builtins(len(entries)) + pack_builtins(value.kind) + pack_builtins(dict(sorted(body.items())), single)


def _list_from_wire(value: object) -> IndexedConfigEntries:
    parts = unpack_sequence(raw_bytes(value, "IndexedConfigEntries"), 3, 3)
    body = parts[2]
    if not isinstance(body, dict) or not isinstance(body.get("Entries") or [], list):
        raise WireError("IndexedConfigEntries: expected a map with a list of entries")
    cls = entry_class(parts[1]) if body.get("Entries") else None
    entries = [from_wire(cls, entry) for entry in body["Entries"]] if cls else []
    return IndexedConfigEntries(kind=str(parts[1]), entries=entries, **_meta_fields(body))


def _kind_and_entry(entry: Any) -> bytes:
    return pack_builtins(kind_of(entry)) + pack_builtins(to_wire(entry), _has_single_floats(entry))


def _all_to_wire(value: IndexedGenericConfigEntries) -> bytes:
    entries = value.entries or []
    body = b"".join(_kind_and_entry(entry) for entry in entries)
    return pack_builtins(len(entries)) + body + pack_builtins(_meta_map(value))


def _all_from_wire(value: object) -> IndexedGenericConfigEntries:
    parts = unpack_sequence(raw_bytes(value, "IndexedGenericConfigEntries"), None)
    if not parts or parts[0].__class__ is not int or len(parts) != 2 + 2 * parts[0]:
        raise WireError("IndexedGenericConfigEntries: the count does not match")
    entries = [from_wire(entry_class(parts[i]), parts[i + 1]) for i in range(1, len(parts) - 1, 2)]
    return IndexedGenericConfigEntries(entries=entries, **_meta_fields(parts[-1]))


ConfigEntryRequest.WIRE_FORM = (_request_to_wire, _request_from_wire)
ConfigEntryResponse.WIRE_FORM = (_response_to_wire, _response_from_wire)
IndexedConfigEntries.WIRE_FORM = (_list_to_wire, _list_from_wire)
IndexedGenericConfigEntries.WIRE_FORM = (_all_to_wire, _all_from_wire)
