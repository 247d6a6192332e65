"""Translates ServiceEntry, with the WorkloadEntries and WorkloadGroups that it selects.

Each host becomes a service, which routes and rules apply to, and a terminating-gateway that lists it with `External`.
That gateway need not run: each transparent sidecar reads the entry, and calls the host itself.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.external_hosts import DefinedHosts, Workload, is_root, service_of
from mesh.entries.external_hosts import (
    DNS,
    DNS_ROUND_ROBIN,
    MAX_PORTS,
    NONE,
    STATIC,
    TLS,
    endpoint_problem,
    is_host_name,
    parse_network,
)
from mesh.entries.plan import key_of
from mesh.naming import account_pattern
from mesh.services.labels import metadata_key
from model.kinds import EntryKind
from model.structs.config_entries import (
    DestinationConfig,
    ExternalEndpoint,
    ExternalHost,
    ExternalPort,
    ServiceConfigEntry,
)

GROUP = "networking.istio.io"
MAX_ITEMS = 20_000
"""Maximum product of a document's hosts, ports, and addresses and endpoints."""
EAST_WEST_PORT = 15443
_PROTOCOLS = {"HTTP": "http", "HTTP2": "http2", "GRPC": "grpc", "GRPC-WEB": "http", "HTTPS": TLS, "TLS": TLS}
_TCP_PROTOCOLS = ("", "TCP", "MONGO", "MYSQL", "REDIS")
_RESOLUTIONS = {"NONE": NONE, "STATIC": STATIC, "DNS": DNS, "DNS_ROUND_ROBIN": DNS_ROUND_ROBIN}
_ACCOUNT = re.compile(account_pattern("[^/]+", "([^/]+)", "([^/]+)"))


def _translate_workload_entry(document: Document, draft: Draft) -> None:
    spec = document.spec()
    _add_workload(draft, _read_workload(spec, {**document.labels, **spec.mapping("labels")}))


def _translate_workload_group(document: Document, draft: Draft) -> None:
    """Translate a WorkloadGroup, whose hosts are the instances of the service of its name."""
    spec = document.spec()
    metadata, template = spec.object("metadata"), spec.object("template")
    labels = metadata.mapping("labels") if metadata is not None else {}
    reason = f"has no counterpart: each host registers the service {document.reference.name} with its agent"
    spec.report_unsupported(reason, "probe")
    if template is not None:
        labels |= template.mapping("labels")
        template.report_unsupported(reason, "ports", "serviceAccount")
    _add_workload(draft, Workload(document, labels))


def _add_workload(draft: Draft, workload: Workload) -> None:
    draft.external.workloads.setdefault(workload.document.reference.namespace, []).append(workload)


def _read_workload(fields: Fields, labels: Mapping[str, str]) -> Workload:
    address = fields.required("address")
    address = address.removeprefix("unix://") if address.startswith("unix:///") else address.lower()
    if address.startswith("/") and not is_root(fields.document):
        raise fields.refuse("address", "is a socket, which would be one of the node for Pods that share its proxy")
    listed = fields.object("ports")
    ports = {name: _read_number(listed, name) for name in listed.names()} if listed is not None else {}
    weight = min(fields.integer("weight") or 0, 65535)
    return Workload(fields.document, labels, address, ports, weight, fields.string("serviceAccount"))


def _read_number(fields: Fields, name: str) -> int:
    number = fields.integer(name) or 0
    if not 0 < number <= 65535:
        raise fields.refuse(name, "must be between 1 and 65535")
    return number


def _translate_service_entry(document: Document, draft: Draft) -> None:
    spec, namespace = document.spec(), document.reference.namespace
    hosts, location = _read_hosts(spec), spec.string("location", "MESH_EXTERNAL")
    if location not in ("MESH_EXTERNAL", "MESH_INTERNAL"):
        raise spec.refuse("location", "must be MESH_EXTERNAL or MESH_INTERNAL")
    selector = spec.object("workloadSelector")
    labels = selector.mapping("labels") if selector is not None else None
    workloads = [_read_workload(item, item.mapping("labels")) for item in spec.objects("endpoints")]
    if labels is not None and workloads:
        raise spec.refuse("workloadSelector", "must not be set together with endpoints")
    selected = _select_workloads(draft, namespace, labels) if labels is not None else []
    workloads += [item for item in selected if item.address]
    common = _read_common(spec, workloads, is_internal=location == "MESH_INTERNAL", selects=labels is not None)
    if common.resolution in (DNS, DNS_ROUND_ROBIN) and not workloads and any(host[0] == "*" for host in hosts):
        raise spec.refuse("resolution", "must be NONE for a wildcard without endpoints, which cannot be looked up")
    listed = spec.objects("ports")
    if not 0 < len(listed) <= MAX_PORTS:
        raise spec.refuse("ports", f"must have 1 to {MAX_PORTS} ports")
    if len(hosts) * len(listed) * (1 + len(workloads) + len(common.addresses or ())) > MAX_ITEMS:
        raise spec.refuse("", f"has more than {MAX_ITEMS} combinations of a host, a port, and an address or endpoint")
    numbers = {str(item.peek("name")): item.peek("number") for item in listed}
    ports = [port for item in listed if (port := _read_port(item, common, workloads)) is not None]
    if not ports:
        raise spec.refuse("ports", "has no port that can be kept")
    if location == "MESH_INTERNAL" and (common.accounts or document.names.replaces("istio")):
        note_east_west(document, "spec.endpoints", ports)
    ports.sort(key=lambda port: port.protocol not in L7_PROTOCOLS)
    part = _select_service(document, draft, labels, selected) if labels is not None else None
    for host in hosts:
        external = ExternalHost(host=host, ports=ports, owner=namespace, all_namespaces=is_root(document))
        service = service_of(document, host)
        if len(listed) == 1 and location == "MESH_EXTERNAL":
            external = _add_destination(document, draft, external)
        draft.add_external_host(document, service, _merge(document, draft.external.by_service.get(service), external))
        if part is not None:
            draft.add_subset(document, service, part)
            draft.require_protocol(document, [service] * (ports[0].protocol in L7_PROTOCOLS), ports[0].protocol)
        draft.external_services.setdefault(document.reference[2:], []).append(external.destination or service)
    services = [service_of(document, host) for host in hosts]
    draft.external.by_document[document.reference[2:]] = DefinedHosts(services, numbers)
    if part is not None and len(ports) > 1:
        document.note("spec.ports", f"has several ports, but only {ports[0].number} leads to the selected instances")


def _read_hosts(spec: Fields) -> list[str]:
    hosts = [host.lower().removesuffix(".") for host in spec.strings("hosts")]
    if not hosts:
        raise spec.refuse("hosts", "is required")
    for number, host in enumerate(hosts):
        if not is_host_name(host.removeprefix("*.")):
            raise spec.refuse(f"hosts[{number}]", "must be a host name, which may begin with *.")
        if host.split(".")[2:3] == ["svc"]:
            reason = "is the name of a Service: calls to its address, routes and rules stay those of the Service"
            spec.document.note(spec.path_of(f"hosts[{number}]"), reason)
    return list(dict.fromkeys(hosts))


def note_east_west(document: Document, field: str, ports: Sequence[ExternalPort]) -> None:
    """Report endpoints that seem to be east-west gateways of Istio."""
    if any(endpoint.port == EAST_WEST_PORT for port in ports for endpoint in port.endpoints or ()):
        reason = "Istio's east-west gateways do not accept lictor's calls; peer the clusters instead"
        document.note(field, f"leads to port {EAST_WEST_PORT}, where {reason}")


def _read_common(spec: Fields, workloads: Sequence[Workload], is_internal: bool, selects: bool) -> ExternalPort:
    """Read the settings that all ports have."""
    document, namespace = spec.document, spec.document.reference.namespace
    resolution = _RESOLUTIONS.get(spec.string("resolution", "NONE"))
    if resolution is None:
        raise spec.refuse("resolution", f"has no counterpart other than {', '.join(_RESOLUTIONS)}")
    if resolution == NONE and workloads:
        resolution = STATIC if all(not endpoint_problem(item.address, STATIC) for item in workloads) else DNS
        document.note("spec.resolution", f"is NONE although there are endpoints, so it is {resolution.upper()}")
    if resolution == STATIC and not workloads and not selects:
        document.note("spec.endpoints", "is missing although the resolution is STATIC, so calls fail")
    for workload in workloads:
        if problem := endpoint_problem(workload.address, resolution):
            raise spec.refuse("", f"has the endpoint {workload.address[:100]!r}, which {problem}")
    addresses = spec.strings("addresses")
    for number, address in enumerate(addresses):
        if parse_network(address) is None:
            raise spec.refuse(f"addresses[{number}]", "must be an IP address or a CIDR block")
    export_to = sorted({namespace if item == "." else item for item in spec.strings("exportTo")})
    alt_names, accounts = spec.strings("subjectAltNames"), set[str]()
    if is_internal:  # As in Istio, an account shows that an endpoint has a sidecar.
        accounts = {f"{namespace}/{item.account}" for item in workloads if item.account}
        if accounts and not all(item.account for item in workloads):
            document.note("spec", "has endpoints with and without a serviceAccount, so all must speak mutual TLS")
        accounts |= {"/".join(match.groups()) for match in map(_ACCOUNT.fullmatch, alt_names) if match}
    return ExternalPort(
        accounts=sorted(accounts) or None,
        addresses=addresses or None,
        export_to=None if "*" in export_to else export_to or None,
        resolution=resolution,
        subject_alt_names=alt_names or None,
    )


def _read_port(fields: Fields, common: ExternalPort, workloads: Sequence[Workload]) -> ExternalPort | None:
    number, name, protocol = _read_number(fields, "number"), fields.string("name"), fields.string("protocol").upper()
    target = _read_number(fields, "targetPort") if "targetPort" in fields else 0
    if protocol not in (*_PROTOCOLS, *_TCP_PROTOCOLS):
        fields.document.note(fields.path_of("protocol"), f"has no counterpart for {protocol[:64]}, so it is left out")
        return None
    endpoints = [
        ExternalEndpoint(
            item.address,
            {metadata_key(key): value for key, value in item.labels.items()} or None,
            item.ports.get(name, 0),
            item.weight,
        )
        for item in workloads
    ]
    return msgspec.structs.replace(
        common, number=number, protocol=_PROTOCOLS.get(protocol, "tcp"), target_port=target, endpoints=endpoints or None
    )


def _select_workloads(draft: Draft, namespace: str, labels: Mapping[str, str]) -> list[Workload]:
    selected = [item for item in draft.external.workloads.get(namespace, ()) if labels.items() <= item.labels.items()]
    draft.external.selected.update(item.document for item in selected)
    return selected


def report_unselected(draft: Draft) -> None:
    """Report the workloads that nothing selects. Among files, the ServiceEntry may be written later."""
    for document in (item.document for items in draft.external.workloads.values() for item in items):
        if document.names.in_kubernetes and document not in draft.external.selected:
            document.note("", "has no effect: no ServiceEntry of its namespace selects it")


def _select_service(
    document: Document, draft: Draft, labels: Mapping[str, str], selected: Sequence[Workload]
) -> names.Subset | None:
    """Return the instances of the catalog that a selector stands for, unless it selects WorkloadEntries."""
    namespace = document.reference.namespace
    groups = [item.document.reference.name for item in selected if not item.address]
    has_entries = len(groups) < len(selected)
    parts = [names.Subset(draft.names.service(namespace, group), {}) for group in groups]
    if draft.names.in_kubernetes:
        parts += [names.Subset(service, labels) for service in draft.names.selected(namespace, labels) or ()]
    elif not selected:
        parts += [names.Subset(service, {}) for service in draft.names.selected(namespace, labels) or ()]
    if left_out := parts if has_entries else parts[1:]:
        services = ", ".join(part.service for part in left_out)
        document.note("spec.workloadSelector", f"also selects instances of {services}, which get no calls")
    if not parts and not has_entries:
        document.note("spec.workloadSelector", "selects nothing, so calls fail")
    return parts[0] if parts and not has_entries else None


def _add_destination(document: Document, draft: Draft, external: ExternalHost) -> ExternalHost:
    """Add the `Destination` by which a terminating gateway that runs can serve a host, if there can be one."""
    (port,) = external.ports or []
    addresses = [item.address for item in port.endpoints or ()] or [*(port.addresses or ()), external.host]
    name, namespace = names.external_service_name(external.host), document.reference.namespace
    service = naming.service_label(name, draft.names.locate(namespace, name))
    entry = ServiceConfigEntry(
        kind=EntryKind.SERVICE_DEFAULTS,
        name=service,
        protocol=port.protocol if port.protocol in L7_PROTOCOLS else "tcp",
        destination=DestinationConfig(addresses=list(dict.fromkeys(addresses)), port=port.number),
    )
    if (
        external.host[0] == "*"
        or any("/" in address for address in addresses)
        or not draft.names.owns(namespace, service)
    ):
        return external
    earlier = draft.find(ServiceConfigEntry, service)
    if earlier is None:
        draft.add(document, entry)
    elif draft.names.in_kubernetes and earlier.destination not in (None, entry.destination):
        other = draft.parts[key_of(entry)].documents[0].reference
        if other.namespace != namespace:  # Otherwise its calls would go where another namespace says.
            document.note("", f"has no effect at terminating gateways, where {other} defines {service} differently")
            return external
    return msgspec.structs.replace(external, destination=service)


def _merge(document: Document, earlier: ExternalHost | None, external: ExternalHost) -> ExternalHost:
    """Return a host with the ports of an earlier document, too. Equal ports have the endpoints of both."""
    earlier = earlier or msgspec.structs.replace(external, ports=[])
    if earlier.host != external.host:
        raise document.refuse("spec.hosts", f"has {external.host}, whose service would be that of {earlier.host}")
    ports = {port.number: port for port in earlier.ports or ()}
    for port in external.ports or ():
        first = ports.setdefault(port.number, port)
        if first is port:
            continue
        merged: dict[str, Any] = {
            "addresses": list(dict.fromkeys((*(first.addresses or ()), *(port.addresses or ())))) or None,
            "endpoints": [*(first.endpoints or ()), *(port.endpoints or ())] or None,
        }
        if msgspec.structs.replace(first, **merged) == msgspec.structs.replace(port, **merged):
            ports[port.number] = msgspec.structs.replace(first, **merged)
        else:
            document.note("spec.ports", f"has no effect for {external.host}:{port.number}, which is defined already")
    destination = earlier.destination or external.destination
    return msgspec.structs.replace(earlier, ports=list(ports.values()), destination=destination)


KINDS = {
    (GROUP, "WorkloadEntry"): _translate_workload_entry,
    (GROUP, "WorkloadGroup"): _translate_workload_group,
    (GROUP, "ServiceEntry"): _translate_service_entry,
}
