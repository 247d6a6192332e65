"""Converts definitions of services, with checks and sidecars, to the agent's rows. Pure.

`expand` returns the services and checks of a definition; errors have Consul's texts.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

import msgspec

from agent.config.definitions.checks import check_kind, format_interval, validate_definition
from mesh.naming import is_trust_domain
from mesh.services.metadata import service_metadata_problem
from mesh.services.ports import default_port, with_default_port
from mesh.services.validation import service_problems
from mesh.snapshot.settings import find_bind_address
from model.errors import InvalidNamespace
from model.go.durations import SECOND
from model.go.errors import format_address
from model.go.ip import is_unspecified, parse_ip
from model.go.weak_decode import format_errors
from model.kinds import CHECK_STATUSES, CONNECT_PROXY, CRITICAL, GATEWAY_KINDS
from model.namespaces import NAMESPACES_IN_JSON, Stored, check_name, spelled, stored
from model.scoped_ids import ScopedID
from model.structs.catalog import (
    CheckType,
    ConnectProxyConfig,
    HealthCheck,
    IdentitySelector,
    NodeService,
    ServiceAddress,
    ServiceConnect,
    ServiceDefinition,
    Weights,
)

_EMPTY_CHECK = CheckType()
PortAllocator = Callable[[ScopedID, Iterable[NodeService]], int]
"""Returns a port for a sidecar, or raises. It also gets services that are not registered yet, whose ports are taken."""


class DefinitionError(ValueError):
    """An invalid definition; `status` is the HTTP status to respond with."""

    def __init__(self, text: str, status: int = 400) -> None:
        super().__init__(text)
        self.status = status


class ExpandedService(NamedTuple):
    """A service with its checks."""

    service: NodeService
    checks: list[tuple[HealthCheck, CheckType]]
    identity: IdentitySelector | None = None
    token: str = ""
    """The token of a sidecar that does not use its service's."""


def create_check_row(
    check: CheckType, node: str, service: NodeService | None, check_id: str, name: str, inline: bool = False
) -> HealthCheck:
    """Return the catalog's row for a check; `inline` marks one inside a service's definition."""
    interval, timeout = format_interval(check, is_standalone=not inline)
    return HealthCheck(
        node=node,
        check_id=check_id,
        name=name,
        status=check.status or CRITICAL,
        notes=check.notes,
        service_id=service.id if service else "",
        service_name=service.service if service else "",
        service_tags=list(service.tags or ()) if service else [],
        type=check_kind(check),
        interval=interval,
        timeout=timeout,
        namespace=service.namespace if service else "",
    )


def validate_check(check: CheckType, scripts_allowed: bool) -> None:
    """Raise DefinitionError for an invalid check, or one with a script if these are disabled."""
    problem = validate_definition(check)
    if problem:
        raise DefinitionError(f"Invalid check: {problem}")
    if check.script_args and not scripts_allowed:
        raise DefinitionError(
            "Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true",
            500,
        )


def parse_namespace(name: str) -> Stored:
    """Return the stored form of a definition's namespace. Raises DefinitionError."""
    try:
        check_name(name)
    except InvalidNamespace as error:
        raise DefinitionError(error.text) from None
    return stored(name)


def validate_meta(meta: dict[str, str] | None, kind: str = "") -> None:
    """Raise DefinitionError for invalid metadata of a service of a kind."""
    problem = service_metadata_problem(kind, meta)
    if problem:
        raise DefinitionError(f"Invalid Service Meta: {problem}")


def validate_address(address: str) -> None:
    """Raise DefinitionError for a service address that the API rejects but files allow."""
    if is_unspecified(address):
        raise DefinitionError("Invalid service address")


def find_mistagged(tagged: Mapping[str, ServiceAddress]) -> list[str]:
    """Return the tags that have an IP address of the other family, which DNS cannot use."""
    tags = ("lan_ipv4", "lan_ipv6", "wan_ipv4", "wan_ipv6")
    return [tag for tag in tags if tag in tagged and not tag.endswith(_family_of(tagged[tag].address))]


def _family_of(address: str) -> str:
    """Return "ipv4" or "ipv6"; "" for a host name."""
    ip = parse_ip(address)
    return f"ipv{ip.version}" if ip is not None else ""


def validate_statuses(checks: Iterable[CheckType]) -> None:
    """Raise DefinitionError for an initial status that the API rejects but files allow."""
    if any(check.status and check.status not in CHECK_STATUSES for check in checks):
        raise DefinitionError("Status for checks must 'passing', 'warning', 'critical'")


def validate_weights(weights: Weights | None) -> None:
    """Raise DefinitionError for weights outside the range that DNS supports."""
    if weights is None:
        return
    if weights.passing < 1:
        raise DefinitionError("Invalid Weights: Passing must be greater than 0")
    if weights.warning < 0:
        raise DefinitionError("Invalid Weights: Warning must be greater or equal than 0")
    if weights.passing > 65535 or weights.warning > 65535:
        raise DefinitionError("Invalid Weights: DNS Weight must be between 0 and 65535")


def create_service_row(definition: ServiceDefinition) -> NodeService:
    """Return the catalog's row for a service. Raises DefinitionError."""
    if not definition.name:
        raise DefinitionError("Missing service name")
    validate_weights(definition.weights)
    validate_meta(definition.meta, definition.kind)
    if definition.identity is not None:
        _validate_identity(definition, definition.identity)
    connect = definition.connect
    service = NodeService(
        kind=definition.kind,
        id=definition.id or definition.name,
        service=definition.name,
        tags=list(definition.tags or ()),
        address=definition.address,
        tagged_addresses=_tagged_addresses(definition) or None,
        meta=dict(definition.meta) if definition.meta is not None else None,
        port=definition.port,
        ports=definition.ports,
        socket_path=definition.socket_path,
        weights=definition.weights or Weights(passing=1, warning=1),
        locality=definition.locality,
        enable_tag_override=definition.enable_tag_override,
        proxy=_set_upstream_types(definition.proxy or ConnectProxyConfig()),
        connect=ServiceConnect(native=connect.native) if connect else ServiceConnect(),
        namespace=parse_namespace(definition.namespace),
    )
    _raise_problems(service_problems(service, has_namespaces=bool(NAMESPACES_IN_JSON.get())))
    return with_default_port(service)


def _validate_identity(definition: ServiceDefinition, identity: IdentitySelector) -> None:
    if definition.kind:
        raise DefinitionError(f"identity: a {definition.kind} cannot have one")
    if not re.fullmatch(r"(?!\.\.?$)[\w.-]{1,255}", definition.name, re.ASCII):
        raise DefinitionError("identity: in a SPIFFE ID, the service's name may only have letters, digits and .-_")
    if identity.user is None and identity.unit is None:
        raise DefinitionError("identity: needs user, unit or both")
    if identity.user is not None and not re.fullmatch(r"(?!0\d+$)\w[\w.@$\\-]{0,255}", identity.user, re.ASCII):
        raise DefinitionError("identity.user: must be the name or the number of one user")
    if identity.unit is not None and not re.fullmatch(r"[\w:.@\\-]{1,247}(?<!@)\.service", identity.unit, re.ASCII):
        raise DefinitionError('identity.unit: must be the full name of one systemd service, such as "web.service"')
    if len(domains := identity.trust_domains or ()) > 100 or not all(map(is_trust_domain, domains)):
        raise DefinitionError('identity.trust_domains: must be up to 100 names, such as "corp.example"')


def _set_upstream_types(proxy: ConnectProxyConfig) -> ConnectProxyConfig:
    """Set the default type of destination for upstreams without one."""
    if not proxy.upstreams:
        return proxy
    upstreams = [
        msgspec.structs.replace(upstream, destination_type=upstream.destination_type or "service")
        for upstream in proxy.upstreams
    ]
    return msgspec.structs.replace(proxy, upstreams=upstreams)


def _raise_problems(problems: list[str]) -> None:
    if problems:
        raise DefinitionError(f"Validation failed: {format_errors(problems)}")


def _tagged_addresses(definition: ServiceDefinition) -> dict[str, ServiceAddress]:
    tagged = dict(definition.tagged_addresses or {})
    family = _family_of(definition.address)
    if not family:
        return tagged
    port = definition.port or default_port(definition.ports or ())
    for name in (f"lan_{family}", f"wan_{family}"):
        tagged.setdefault(name, ServiceAddress(address=definition.address, port=port))
    return tagged


def create_checks(
    service: NodeService, checks: list[CheckType], node: str, scripts_allowed: bool
) -> list[tuple[HealthCheck, CheckType]]:
    """Return the checks inside a service's definition."""
    rows = []
    for number, check in enumerate(checks, 1):
        validate_check(check, scripts_allowed)
        default = f"service:{service.id}" + (f":{number}" if len(checks) > 1 else "")
        check_id = check.check_id or default
        name = check.name or f"Service '{service.service}' check"
        rows.append((create_check_row(check, node, service, check_id, name, inline=True), check))
    return rows


def is_empty(check: CheckType) -> bool:
    """Return whether a check stanza is empty. Some clients send every field, with its zero value."""
    return msgspec.structs.replace(check, h2ping_use_tls=True, script_args=check.script_args or None) == _EMPTY_CHECK


def list_checks(definition: ServiceDefinition) -> list[CheckType]:
    """Return the checks of a service's definition, in the order of their numbers."""
    return [check for check in (definition.check, *(definition.checks or ())) if not is_empty(check)]


def expand(
    definition: ServiceDefinition, node: str, scripts_allowed: bool, free_port: PortAllocator
) -> list[ExpandedService]:
    """Return a service and, if it is defined, its sidecar. Raises DefinitionError."""
    sidecar = definition.connect.sidecar_service if definition.connect else None
    if sidecar is not None:
        _raise_problems(_sidecar_problems(definition, sidecar))
    service = create_service_row(definition)
    checks = create_checks(service, list_checks(definition), node, scripts_allowed)
    expanded = [ExpandedService(service, checks, definition.identity)]
    if sidecar is not None:
        expanded.append(_create_sidecar(definition, service, sidecar, node, scripts_allowed, free_port))
    return expanded


def _sidecar_problems(definition: ServiceDefinition, sidecar: ServiceDefinition) -> list[str]:
    problems = []
    if definition.kind in GATEWAY_KINDS:
        problems.append(f"A {definition.kind} cannot have a sidecar service defined")
    if sidecar.namespace not in ("", namespace := spelled(definition.namespace)):
        problems.append(f'A SidecarService must be in the namespace of its service, "{namespace}"')
    if sidecar.identity is not None:
        problems.append("A SidecarService cannot have an identity; its service can")
    if sidecar.id:
        problems.append("A SidecarService cannot specify an ID as this is managed by the agent")
    if sidecar.connect is not None and sidecar.connect.sidecar_service is not None:
        problems.append("A SidecarService cannot have a nested SidecarService")
    return problems


def _create_sidecar(
    definition: ServiceDefinition,
    service: NodeService,
    sidecar: ServiceDefinition,
    node: str,
    scripts_allowed: bool,
    free_port: PortAllocator,
) -> ExpandedService:
    sidecar_id = f"{service.id}-sidecar-proxy"
    port = sidecar.port if sidecar.port > 0 else free_port(ScopedID(sidecar_id, service.namespace), [service])
    configured_proxy = _with_local_target(sidecar.proxy or ConnectProxyConfig(), service)
    proxy = msgspec.structs.replace(
        configured_proxy,
        destination_service_name=configured_proxy.destination_service_name or service.service,
        destination_service_id=configured_proxy.destination_service_id or service.id,
        local_service_ports=configured_proxy.local_service_ports or service.ports,
    )
    complete = msgspec.structs.replace(
        sidecar,
        kind=sidecar.kind or CONNECT_PROXY,
        id=sidecar_id,
        name=sidecar.name or f"{service.service}-sidecar-proxy",
        port=port,
        address=sidecar.address or definition.address,
        tags=sidecar.tags if sidecar.tags else definition.tags,
        meta=sidecar.meta or definition.meta or sidecar.meta,
        weights=sidecar.weights and msgspec.structs.replace(sidecar.weights, passing=sidecar.weights.passing or 1),
        locality=sidecar.locality or definition.locality,
        proxy=proxy,
        connect=None,
        namespace=service.namespace,
    )
    try:
        row = msgspec.structs.replace(create_service_row(complete), locally_registered_as_sidecar=True)
    except DefinitionError as error:
        text = str(error).replace("Invalid Service Meta: ", "Invalid SidecarService: ")
        raise DefinitionError(text.replace("Validation failed: ", "Failed Validation: "), error.status) from None
    checks = [] if is_empty(sidecar.check) else [sidecar.check]
    checks.extend(sidecar.checks or ())
    rows = create_checks(row, checks or default_sidecar_checks(row), node, scripts_allowed)
    return ExpandedService(row, rows, token=sidecar.token)


def _with_local_target(proxy: ConnectProxyConfig, service: NodeService) -> ConnectProxyConfig:
    """Complete where a sidecar reaches its service, unless its definition says all of that."""
    if proxy.local_service_socket_path or (proxy.local_service_address and proxy.local_service_port > 0):
        return proxy
    if service.socket_path:
        return msgspec.structs.replace(
            proxy, local_service_address="", local_service_port=0, local_service_socket_path=service.socket_path
        )
    return msgspec.structs.replace(
        proxy,
        local_service_address=proxy.local_service_address or "127.0.0.1",
        local_service_port=max(proxy.local_service_port, 0) or service.port,
    )


def default_sidecar_checks(sidecar: NodeService) -> list[CheckType]:
    """Return the default checks of a sidecar: its port, and an alias of its service."""
    service_id = sidecar.id.removesuffix("-sidecar-proxy")
    host = sidecar.address or find_bind_address(sidecar) or sidecar.proxy.local_service_address or "127.0.0.1"
    address = format_address(host, sidecar.port)
    return [
        CheckType(name="Connect Sidecar Listening", tcp=address, interval=10 * SECOND),
        CheckType(name=f"Connect Sidecar Aliasing {service_id}", alias_service=service_id),
    ]
