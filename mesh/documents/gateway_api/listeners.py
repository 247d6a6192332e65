"""Translates the Gateways of the Gateway API, their certificates, and references across namespaces."""

from collections.abc import Mapping
from typing import Any

import msgspec

from mesh.documents.definitions import Section
from mesh.documents.document import DENIES_MORE, Document, Fields, Reference
from mesh.documents.draft import Draft
from mesh.documents.istio.topology import PROXY_CONFIG, read_annotation
from mesh.documents.selectors import LabelSelector, read_selector
from mesh.entries.direct_responses import authorities_problem
from model.go.json import decode_base64
from model.kinds import EntryKind
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
    ClientValidation,
    InlineCertificateConfigEntry,
    ResourceReference,
)

CORE = ""
"""The group of Kubernetes' own kinds."""
CA_KEY = "ca.crt"
"""The ConfigMap key that holds CA certificates."""
NAME_LABEL = "kubernetes.io/metadata.name"
"""The label in which every namespace has its name."""
_ISTIO_TLS_MODE = "gateway.istio.io/tls-terminate-mode"
_PROTOCOLS = {"HTTP": "http", "HTTPS": "http", "TCP": "tcp", "TLS": "tls", "UDP": "udp"}


# References across namespaces


def translate_reference_grant(document: Document, draft: Draft) -> None:
    """Record what other namespaces may refer to."""
    spec = document.spec()
    sources = [
        (item.string("group"), item.required("kind"), item.required("namespace")) for item in spec.objects("from")
    ]
    for target in spec.objects("to"):
        to = target.string("group"), target.required("kind"), document.reference.namespace, target.string("name")
        draft.grants.update((source, to) for source in sources)


def read_namespace(draft: Draft, fields: Fields, kind: str, name: str) -> str:
    """Read the namespace of a reference. A namespace other than the document's own must have granted access."""
    origin = fields.document.reference
    namespace = fields.string("namespace", origin.namespace)
    if not is_granted(draft, origin, kind, namespace, name):
        raise fields.refuse("namespace", f"is {namespace!r}, where no ReferenceGrant allows it")
    return namespace


def is_granted(draft: Draft, origin: Reference, kind: str, namespace: str, name: str) -> bool:
    """Return whether a document may refer to an object of a namespace."""
    source = origin.group, origin.kind, origin.namespace
    return namespace == origin.namespace or any(
        (source, (CORE, kind, namespace, target_name)) in draft.grants for target_name in ("", name)
    )


# Gateways and their certificates


def translate_gateway(document: Document, draft: Draft) -> None:
    """Translate a Gateway."""
    spec = document.spec()
    spec.ignore("gatewayClassName")
    namespace, gateway = document.reference.namespace, document.reference.name
    tls = spec.object("tls") or Fields({}, "spec.tls", document)
    validations = _read_validations(draft, tls.object("frontend"))
    listeners = []
    for item in spec.objects("listeners"):
        name, protocol = item.required("name"), item.required("protocol")
        if protocol not in _PROTOCOLS:
            item.report_unsupported(f"has a protocol without counterpart, {protocol}")
            continue
        if isinstance(own := item.peek("tls"), dict) and (
            problem := client_validation_problem(own.get("frontendValidation"), own.get("options"))
        ):
            document.note(item.path, f"is closed: {problem}", DENIES_MORE)
            item.ignore()
            continue
        draft.definitions.route_namespaces[namespace, gateway, name] = _read_allowed_namespaces(item)
        listener = APIGatewayListener(
            name=name,
            hostname=item.string("hostname"),
            port=item.integer("port") or 0,
            protocol=_PROTOCOLS[protocol],
            tls=_read_tls(draft, item),
        )
        if protocol == "HTTPS" and (validation := validations.get(listener.port, validations.get(0))) is not None:
            validating = msgspec.structs.replace(listener.tls, client_validation=validation)
            listener = msgspec.structs.replace(listener, tls=validating)
        listeners.append(listener)
    backend = tls.object("backend")
    own_certificate = backend.object("clientCertificateRef") if backend is not None else None
    tls.reject_unknown()
    infrastructure = spec.object("infrastructure") or Fields({}, "spec.infrastructure", document)
    annotations = infrastructure.object("annotations")
    entry = APIGatewayConfigEntry(
        kind=EntryKind.API_GATEWAY,
        name=draft.names.entry("Gateway", namespace, gateway),
        listeners=listeners,
        client_certificate=None if own_certificate is None else _read_certificate_reference(draft, own_certificate),
        client_address=read_annotation(document, annotations.string(PROXY_CONFIG) if annotations is not None else None),
    )
    if listeners:
        draft.add(document, entry)
        draft.definitions.gateways[namespace, gateway] = entry


def client_validation_problem(validation: Any, options: Any) -> str:
    """Return why a listener with this `frontendValidation` and these `options` would admit too many clients, or ""."""
    is_mutual = isinstance(options, dict) and options.get(_ISTIO_TLS_MODE) in ("MUTUAL", "ISTIO_MUTUAL")
    field = "tls.frontendValidation" if validation else f"the option {_ISTIO_TLS_MODE}" if is_mutual else ""
    return field and f"{field} has no counterpart; require client certificates in spec.tls.frontend"


def _read_validations(draft: Draft, frontend: Fields | None) -> dict[int, ClientValidation | None]:
    """Read the client validation by port; key 0 holds the default for the other ports."""
    if frontend is None:
        return {}
    configs = {0: frontend.object("default")}
    configs |= {item.integer("port") or -1: item.object("tls") for item in frontend.objects("perPort")}
    return {port: _read_validation(draft, config) for port, config in configs.items()}


def _read_validation(draft: Draft, config: Fields | None) -> ClientValidation | None:
    validation = config.object("validation") if config is not None else None
    if validation is None:
        return None
    mode = validation.string("mode", "AllowValidOnly")
    if mode not in ("AllowValidOnly", "AllowInsecureFallback"):
        raise validation.refuse("mode", "must be AllowValidOnly or AllowInsecureFallback")
    return ClientValidation(read_authorities(draft, validation), mode == "AllowInsecureFallback")


def read_authorities(draft: Draft, fields: Fields) -> str:
    """Read `caCertificateRefs`, and return their certificates."""
    certificates = []
    for item in fields.objects("caCertificateRefs"):
        if (item.string("group"), item.string("kind", "ConfigMap")) != (CORE, "ConfigMap"):
            raise item.refuse("kind", "has no counterpart other than ConfigMap")
        name = item.required("name")
        text = draft.definitions.authorities.get((read_namespace(draft, item, "ConfigMap", name), name))
        if text is None:
            raise item.refuse("name", f"is {name!r}, and no such ConfigMap has a {CA_KEY}")
        certificates.append(f"{text.strip()}\n")
    return "".join(certificates)


def translate_config_map(document: Document, draft: Draft) -> None:
    """Record the CA certificates in a ConfigMap."""
    text = document.fields.mapping("data").get(CA_KEY)
    document.fields.ignore()
    if text is None:
        document.note("data", f"has no counterpart other than {CA_KEY}")
    elif problem := authorities_problem(text):
        raise document.refuse(f"data.{CA_KEY}", problem)
    else:
        draft.definitions.authorities[document.reference.namespace, document.reference.name] = text


def _read_allowed_namespaces(listener: Fields) -> LabelSelector | None:
    allowed = listener.object("allowedRoutes")
    if allowed is None:
        return None
    allowed.ignore("kinds")  # They follow from its protocol.
    namespaces = allowed.object("namespaces")
    if namespaces is None:
        return None
    source = namespaces.string("from", "Same")
    if source == "Selector" and (selector := namespaces.object("selector")) is not None:
        return read_selector(selector)
    return LabelSelector() if source == "All" else None


def check_attachment(draft: Draft, parent: Fields, gateway: Section) -> None:
    """Refuse a route of another namespace unless all listeners that it names accept it."""
    own = parent.document.reference.namespace
    selectors = [
        selector
        for (*key, listener), selector in draft.definitions.route_namespaces.items()
        if tuple(key) == gateway[:2] and gateway[2] in ("", listener)
    ]
    known = draft.definitions.namespace_labels.get(own)
    labels = {**(known or {}), NAME_LABEL: own}
    unknown = {key for item in selectors if item and known is None for key in item.keys} - {NAME_LABEL}
    is_selected = not unknown and all(item is None or item.matches(labels) for item in selectors)
    hint = f" without a Namespace document that has its label {min(unknown)}" if unknown else ""
    if gateway[0] != own and not (is_selected and selectors and None not in selectors):
        raise parent.refuse("namespace", f"is {gateway[0]!r}, whose gateway takes no routes from {own}{hint}")
    if not is_selected:
        parent.document.note(parent.path, f"is attached, though the gateway does not select its own namespace{hint}")


def _read_tls(draft: Draft, listener: Fields) -> APIGatewayTLSConfiguration:
    tls = listener.object("tls")
    if tls is None:
        return APIGatewayTLSConfiguration()
    if tls.string("mode", "Terminate") == "Passthrough":
        tls.ignore("certificateRefs")  # The service itself has them.
        return APIGatewayTLSConfiguration()
    certificates = [_read_certificate_reference(draft, item) for item in tls.objects("certificateRefs")]
    return APIGatewayTLSConfiguration(certificates=certificates or None)


def _read_certificate_reference(draft: Draft, fields: Fields) -> ResourceReference:
    fields.ignore("group", "kind")
    name = fields.required("name")
    certificate = draft.names.entry("Secret", read_namespace(draft, fields, "Secret", name), name)
    return ResourceReference(kind=EntryKind.INLINE_CERTIFICATE, name=certificate)


def translate_secret(document: Document, draft: Draft) -> None:
    """Translate the certificate of a listener."""
    fields = document.fields
    if fields.string("type") != "kubernetes.io/tls":
        document.note("type", "has no counterpart other than kubernetes.io/tls")
        fields.ignore()
        return
    fields.ignore("immutable")
    plain, encoded = fields.mapping("stringData"), fields.mapping("data")
    try:
        draft.add(document, read_certificate(entry_name(document, draft), encoded, plain))
    except ValueError as error:
        raise document.refuse("data", str(error)) from None


def read_certificate(
    name: str, data: Mapping[str, str], plain: Mapping[str, str] | None = None
) -> InlineCertificateConfigEntry:
    """Return the entry of a certificate with its key, in base64 or `plain`. Raises ValueError."""
    values = {}
    for part in ("tls.crt", "tls.key"):
        try:
            values[part] = (plain or {}).get(part) or decode_base64(data.get(part, "")).decode()
        except ValueError:
            raise ValueError(f"{part} must be a base64-encoded string") from None
    return InlineCertificateConfigEntry(
        kind=EntryKind.INLINE_CERTIFICATE, name=name, certificate=values["tls.crt"], private_key=values["tls.key"]
    )


def entry_name(document: Document, draft: Draft) -> str:
    """Return the name of a document's entry."""
    reference = document.reference
    return draft.names.entry(reference.kind, reference.namespace, reference.name)
