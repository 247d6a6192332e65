"""The TLS that sidecars open to the hosts of a ServiceEntry, by a DestinationRule or a BackendTLSPolicy."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from mesh.documents.document import DENIES_MORE, Document, DocumentRefused, Fields, reporting_refusal
from mesh.documents.draft import Draft
from mesh.documents.external_hosts import is_root
from mesh.documents.istio.service_entries import note_east_west
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.routing import Backend
from mesh.entries.external_hosts import (
    ALL_NAMESPACES,
    DEPENDENTS,
    TLS,
    TLS_STRENGTHS,
    UNSUPPORTED_TLS,
    find_tls,
    is_host_name,
    lend_tls,
    port_name,
)
from model.structs.config_entries import ExternalHost, ExternalPort, ExternalTLS

LEAVES_PLAIN_TEXT = "leaves in plain text the calls to"
"""The beginning of the remarks about callers that do not get TLS which they would get in Istio."""
_MODES = {"DISABLE": "none", "SIMPLE": "simple", "ISTIO_MUTUAL": "mesh"}
_SYSTEM_BUNDLES = ("system", "/etc/ssl/certs/ca-certificates.crt")
_ONLY_SYSTEM = "has no counterpart other than the authorities of the system"
_CLOSED = ExternalTLS(mode="simple", subject_alt_names=[UNSUPPORTED_TLS])


class TlsScope(NamedTuple):
    """The port and the subset that a rule's `tls` is for, and the rule's `exportTo`; None for all."""

    port: int
    subset: str
    namespaces: list[str] | None


def originate_tls(document: Document, draft: Draft, service: str, tls: Fields, scope: TlsScope) -> None:
    """Add the `tls` of a DestinationRule for an external host, or for one of its ports or subsets."""
    setting = _read_setting(document, draft.external.by_service[service], tls)
    _add(
        document,
        draft,
        service,
        msgspec.structs.replace(setting, export_to=scope.namespaces, port=scope.port, subset=scope.subset),
    )


def strengthen_tls(
    document: Document, draft: Draft, service: str, tls: Fields, scope: TlsScope, earlier: ExternalHost
) -> None:
    """Add the `tls` of a rule for some callers. It is for all of them, wherever the `earlier` host has weaker TLS."""
    port, subset, namespaces = scope
    subsets = [subset] if subset else list(dict.fromkeys(("", *(item.subset for item in earlier.tls or ()))))
    strengths = {
        (item.number, name): TLS_STRENGTHS[find_tls(earlier, item, name).mode]
        for item in earlier.ports or ()
        for name in subsets
        if port in (0, item.number)
    }
    is_unverified = tls.peek("mode") == "SIMPLE" and tls.peek("insecureSkipVerify") is True
    wanted = TLS_STRENGTHS["insecure" if is_unverified else "simple"]
    if weaker := [key for key, strength in strengths.items() if strength < wanted]:
        callers = "all callers" if earlier.all_namespaces or not earlier.owner else f"all callers in {earlier.owner}"
        document.note(tls.path, f"applies to {callers}: lictor cannot limit TLS to some")
        setting = msgspec.structs.replace(_read_setting(document, earlier, tls), export_to=namespaces)
        settings = (msgspec.structs.replace(setting, port=number, subset=name) for number, name in weaker)
        _add(document, draft, service, *settings)
    else:
        document.note(tls.path, "has no effect: lictor cannot limit TLS to some callers, and all have TLS already")
        tls.ignore()


def _read_setting(document: Document, external: ExternalHost, tls: Fields) -> ExternalTLS:
    try:
        setting = _read_rule(tls, external.host)
    except DocumentRefused as refusal:
        setting = _close(document, refusal)
        tls.ignore()
    if setting.mode == "mesh":
        note_east_west(document, tls.path_of("mode"), external.ports or ())
    return setting


def _read_rule(tls: Fields, host: str) -> ExternalTLS:
    mode = _MODES.get(tls.string("mode", "DISABLE"))
    if mode is None:
        raise tls.refuse("mode", f"has no counterpart other than {', '.join(_MODES)}")
    if tls.string("caCertificates", "system") not in _SYSTEM_BUNDLES:  # Other authorities would be trusted instead.
        raise tls.refuse("caCertificates", _ONLY_SYSTEM)
    if "credentialName" in tls:
        raise tls.refuse("credentialName", "has no counterpart for the calls of sidecars")
    setting = ExternalTLS(
        mode="insecure" if tls.flag("insecureSkipVerify") and mode == "simple" else mode,
        sni=tls.string("sni").lower(),
        subject_alt_names=tls.strings("subjectAltNames") or None,
    )
    if setting.sni and not is_host_name(setting.sni):
        raise tls.refuse("sni", "must be a host name")
    if setting.mode == "simple" and host.startswith("*") and not (setting.sni or setting.subject_alt_names):
        raise tls.refuse("sni", "or subjectAltNames is required, as the host is a wildcard")
    return setting


def translate_policy(document: Document, draft: Draft, spec: Fields) -> None:
    """Translate a BackendTLSPolicy whose targets are ServiceEntries."""
    try:
        setting = _read_validation(spec)
    except DocumentRefused as refusal:
        setting = _close(document, refusal)
    for target in spec.objects("targetRefs"):
        target.ignore("group", "kind")
        name, section = target.required("name"), target.string("sectionName")
        defined = draft.external.by_document.get((document.reference.namespace, name))
        if defined is None:
            raise target.refuse("name", f"is {name!r}, and there is no such ServiceEntry")
        if section and section not in defined.ports:
            raise target.refuse("sectionName", f"is {section!r}, and the ServiceEntry has no such port")
        port = defined.ports[section] if section else 0
        for service in defined.services:
            external = draft.external.by_service[service]
            if any((other.port, other.subset) == (port, "") for other in external.tls or ()):
                document.note(target.path, f"has no effect on {external.host}, whose TLS another document sets")
            else:
                _add(document, draft, service, msgspec.structs.replace(setting, port=port))


def _read_validation(spec: Fields) -> ExternalTLS:
    validation = spec.object("validation")
    if validation is None:
        raise spec.refuse("validation", "is required")
    alternatives = validation.objects("subjectAltNames")
    names = [item.required("uri" if item.string("type") == "URI" else "hostname") for item in alternatives]
    host, is_system = validation.required("hostname").lower(), validation.string("wellKnownCACertificates") == "System"
    if validation.raw("caCertificateRefs") or not is_system:
        raise validation.refuse("caCertificateRefs", _ONLY_SYSTEM)
    if not is_host_name(host):
        raise validation.refuse("hostname", "must be a host name")
    return ExternalTLS(mode="simple", sni=host, subject_alt_names=names or [host])


def _close(document: Document, refusal: DocumentRefused) -> ExternalTLS:
    """Return the setting for TLS that cannot be held. Raises `refusal` for a file, whose author sees it at once.

    Kubernetes has accepted its documents already. If one were left out, the calls would leave in plain text.
    """
    if not document.names.is_applied():
        raise refusal
    document.note(refusal.field, f"{refusal.reason}, so the calls fail", DENIES_MORE)
    return _CLOSED


def _add(document: Document, draft: Draft, service: str, *settings: ExternalTLS) -> None:
    external = draft.external.by_service[service]
    is_exported = settings[0].export_to != [external.owner]
    settings = tuple(_set_callers(document, external, setting) for setting in settings)
    external = msgspec.structs.replace(external, tls=[*(external.tls or ()), *settings])
    draft.add_external_host(document, service, external)
    if settings[0].mode != "none" and not external.all_namespaces:
        _note_other_namespaces(document, external, settings if is_exported else ())


def _set_callers(document: Document, external: ExternalHost, setting: ExternalTLS) -> ExternalTLS:
    """Return a setting with the calls that it is for. A rule that an earlier release has stored keeps its calls.

    A namespace's TLS can make another's calls fail. So it reaches all namespaces only where lictor has taken the place
    of Istio, in which that is the rule.
    """
    export_to, setting = setting.export_to, msgspec.structs.replace(setting, export_to=None)
    if document.is_earlier or setting.mode == "none" or not document.names.in_kubernetes:
        return setting
    setting = msgspec.structs.replace(setting, spares_services=True)
    only_owner = [external.owner]
    is_private = export_to == only_owner or all(port.export_to == only_owner for port in external.ports or ())
    if external.all_namespaces or is_private:
        return setting
    lent_to = ALL_NAMESPACES if document.names.replaces("istio") else DEPENDENTS
    return msgspec.structs.replace(setting, export_to=export_to, lent_to=lent_to)


def _note_other_namespaces(document: Document, external: ExternalHost, settings: Sequence[ExternalTLS]) -> None:
    """Report the limits of TLS for a host whose ServiceEntry decides only about the calls of its own namespace."""
    host, owner, source = external.host, external.owner, external.source
    if source not in ("", owner) and not document.names.is_root(source) and not is_root(document):
        document.note("", f"opens TLS to the dialed address and port of {host}, as its ServiceEntry is in {source}")
    numbers = {setting.port for setting in settings}
    exported = [
        str(port.number)
        for port in external.ports or ()
        if port.export_to != [owner] and numbers & {0, port.number} and port.protocol != TLS
    ]
    if not exported or settings[0].lent_to == ALL_NAMESPACES:
        return
    effect = (
        f"leaves the calls to port {', '.join(exported)} of {host} from other namespaces than {owner} in plain text"
    )
    if document.is_earlier:
        document.note("", f"{effect} until you change the document or create it again")
    else:
        advice = (
            f"move it and its ServiceEntry to {ISTIO_ROOT}, or set exportTo ['.'] if no other namespace calls the host"
        )
        document.note("", f"{effect}, unless they have REGISTRY_ONLY: {advice}")


def lend_along_routes(draft: Draft) -> None:
    """Let other namespaces use the TLS of the port and subset to which a host's routes lead; they use no routes."""
    for (service, number), (document, backends) in draft.external.routed_ports.items():
        external = draft.external.by_service[service]
        ports = {port.number: port for port in external.ports or ()}
        if number not in ports:
            continue
        is_plain = not ports[number].tls_port and find_tls(external, ports[number]).mode == "none"
        targets = list(_list_encrypted_targets(draft, backends)) if is_plain else []
        lent = [(port, setting) for host, port, setting in targets if host is external and setting.lent_to]
        if lent:
            secure, setting = lent[0]
            ports[number] = msgspec.structs.replace(ports[number], tls_port=secure.number, tls_subset=setting.subset)
            draft.names = document.names
            with reporting_refusal():
                draft.add_external_host(document, service, msgspec.structs.replace(external, ports=[*ports.values()]))
        is_exported = not external.all_namespaces and ports[number].export_to != [external.owner]
        if is_exported and document.names.replaces("istio"):
            _note_unfollowed_routes(document, external, loses_tls=bool(targets) and not lent)


def _list_encrypted_targets(
    draft: Draft, backends: Iterable[Backend]
) -> Iterator[tuple[ExternalHost, ExternalPort, ExternalTLS]]:
    """Yield the host, the port and the TLS of each backend that is an external host with TLS."""
    for backend in backends:
        external = draft.external.by_service.get(backend.service)
        if external is None or not external.ports:
            continue
        by_name = {"": external.ports[0], **{port_name(port.number): port for port in external.ports}}
        port = by_name.get(backend.port)
        if port is not None and (setting := find_tls(external, port, backend.subset)).mode != "none":
            yield external, port, setting


def _note_unfollowed_routes(document: Document, external: ExternalHost, loses_tls: bool) -> None:
    """Report that other namespaces do not follow a host's routes, as they would in Istio."""
    callers = f"{external.host} from other namespaces than {external.owner}"
    advice = f"move all documents about the host to {ISTIO_ROOT}, or set exportTo ['.'] if no other namespace calls it"
    effect = LEAVES_PLAIN_TEXT if loses_tls else "does not route the calls to"
    document.note("", f"{effect} {callers}: {advice}")


def inherit_tls(draft: Draft) -> None:
    """Give the hosts that were derived for routes and rules, and have no TLS of their own, that of their sources.

    As in Istio, a namespace's rule replaces a wider one. But without the TLS that another namespace only lends, calls
    would go to the port for plain text, where Istio would send them to the target port.
    """
    for service, (document, source) in draft.external.derived.items():
        external, original = draft.external.by_service[service], draft.external.by_service[source]
        is_binding = original.all_namespaces or original.owner == external.owner
        if external.tls:
            continue
        if is_binding and service in draft.ruled_services:
            if any(setting.mode != "none" for setting in original.tls or ()):
                calls = f"the calls from {external.owner} to {external.host} are in plain text"
                document.note("", f"{calls}: as in Istio, a rule without tls replaces the wider rule that has it")
            continue
        if is_binding:
            settings = [setting for setting in original.tls or () if not setting.subset]
            external = msgspec.structs.replace(external, tls=settings)
        else:
            external = _borrow_tls(external, original)
            if any(setting.subject_alt_names == _CLOSED.subject_alt_names for setting in external.tls or ()):
                reason = f"{original.owner} asks for TLS to {external.host} that has no counterpart, so the calls fail"
                document.note("", f"{reason}: write a ServiceEntry for the host in {external.owner}", DENIES_MORE)
        if external.tls:
            draft.names = document.names
            with reporting_refusal():
                draft.add_external_host(document, service, external)


def _borrow_tls(external: ExternalHost, original: ExternalHost) -> ExternalHost:
    """Return a host with the TLS that another namespace lends, and with the ports to which that TLS leads."""
    offered = {port.number: port for port in original.ports or ()}
    ports, settings = [], []
    for port in external.ports or ():
        setting = lend_tls(original, offered[port.number], external.owner.__eq__) if port.number in offered else None
        if setting is None:
            ports.append(port)
        else:
            ports.append(msgspec.structs.replace(port, target_port=setting.port))
            settings.append(msgspec.structs.replace(setting, port=port.number, lent_to=""))
    return msgspec.structs.replace(external, ports=ports, tls=settings)
