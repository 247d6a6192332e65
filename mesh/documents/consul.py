"""consul-k8s's custom resources, and configuration entries in their native form."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from mesh.documents.document import DENIES_MORE, Document, Reference
from mesh.documents.draft import Denial, Draft, Translator
from mesh.documents.intentions import HERE, origin_of
from mesh.documents.names import Names
from mesh.documents.namespaces import Struct, map_structs, to_labels
from mesh.documents.stages import Fallback, Stages
from mesh.entries.intentions import has_empty_conditions
from mesh.entries.validation import normalize_entry
from mesh.intentions import WILDCARD
from mesh.naming import service_label
from mesh.proxy_code import code_of_entry, mark_entry
from model.errors import RpcError
from model.go.weak_decode import WeakError
from model.kinds import SHARED_KINDS, SINGLETON_NAMES, EntryKind
from model.namespaces import ANY_NAMESPACE, NAMESPACES_IN_JSON, is_valid_name, spelled, stored
from model.parsers.config_entry_input import parse_entry
from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry, TerminatingGatewayConfigEntry
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntry
from model.structs.intentions import IntentionJWTProvider

GROUP = "consul.hashicorp.com"
NATIVE_GROUP = "entry"
"""The group of configuration entries in their native form."""
ONLY_IN_DEFAULT = (
    'documents, and entries that are applied together, can only be in the namespace "default"; '
    "write the entries of others one at a time, with `lictor config write`"
)
RESOURCES = {
    "ExportedServices": EntryKind.EXPORTED_SERVICES,
    "IngressGateway": EntryKind.INGRESS_GATEWAY,
    "JWTProvider": EntryKind.JWT_PROVIDER,
    "Mesh": EntryKind.MESH,
    "ProxyDefaults": EntryKind.PROXY_DEFAULTS,
    "ServiceDefaults": EntryKind.SERVICE_DEFAULTS,
    "ServiceIntentions": EntryKind.SERVICE_INTENTIONS,
    "ServiceResolver": EntryKind.SERVICE_RESOLVER,
    "ServiceRouter": EntryKind.SERVICE_ROUTER,
    "ServiceSplitter": EntryKind.SERVICE_SPLITTER,
    "TerminatingGateway": EntryKind.TERMINATING_GATEWAY,
}
"""The kinds of entries by the kinds of their documents."""


def native_document(value: Mapping[str, Any], position: int, names: Names | None = None) -> Document:
    """Return a document for a native configuration entry, which is translated into itself."""
    folded = {key.lower(): item for key, item in value.items()}
    kind = str(folded.get("kind") or "")
    name = str(folded.get("name") or SINGLETON_NAMES.get(kind, ""))
    return Document(value, Reference(NATIVE_GROUP, kind, "", name), position, names)


def _translate_native(document: Document, draft: Draft) -> None:
    value = {key: document.fields.raw(key) for key in list(document.fields.names())}
    draft.add(document, to_labels(_read_entry(document, value)))


def _read_spec(document: Document) -> dict[str, Any]:
    if not isinstance(spec := document.fields.raw("spec"), dict):
        raise document.refuse("spec", "must be an object")
    return spec


def _translate_resource(document: Document, draft: Draft) -> None:
    kind, value, (_, _, origin, name) = RESOURCES[document.reference.kind], _read_spec(document), document.reference
    if kind in SINGLETON_NAMES and name != SINGLETON_NAMES[kind]:
        raise document.refuse("metadata.name", f"must be {SINGLETON_NAMES[kind]}")
    if kind == EntryKind.JWT_PROVIDER:
        name = document.names.jwt_provider(origin, name)
    namespace = "" if kind in SHARED_KINDS else document.names.locate(origin, name)
    name_field = {} if kind == EntryKind.MESH else {"Name": name}
    draft.add(document, to_labels(_read_entry(document, {**value, "Kind": kind, **name_field}, "spec", namespace)))


class _Intentions(NamedTuple):
    """A parsed ServiceIntentions. If it `is_closed`, it only denies the callers that its `spec` restricts."""

    name: str
    namespace: object
    spec: Mapping[str, Any]
    is_closed: bool = False


def _parse_intentions(document: Document, fallback: Fallback[_Intentions]) -> _Intentions:
    spec = dict(_read_spec(document))
    destination = spec.pop("destination", None)
    if not isinstance(destination, dict) or not isinstance(name := destination.get("name"), str):
        raise document.refuse("spec.destination.name", "is required")
    parsed = _Intentions(name, destination.get("namespace"), spec)
    if _list_restricted(spec) and name and (WILDCARD not in name or name == WILDCARD):
        fallback.set(parsed._replace(is_closed=True), "the callers that it restricts are denied, and it allows nothing")
    return parsed


def _resolve_intentions(document: Document, draft: Draft, parsed: _Intentions) -> ConfigEntry | Denial:
    origin, (name, named, spec, is_closed) = document.reference.namespace, parsed
    namespace = document.names.locate(origin, name)
    if named and document.names.is_mirrored(origin):
        if not isinstance(named, str) or not (named == ANY_NAMESPACE or is_valid_name(named)):
            raise document.refuse("spec.destination.namespace", "is not the name of a namespace")
        namespace = stored(named)
    service = service_label(name, namespace)
    # Also for a valid document: only the servers may find that it conflicts with another.
    callers = tuple(dict.fromkeys(_resolve_caller(document, item, namespace) for item in _list_restricted(spec)))
    if not is_closed:
        value = {**spec, "Kind": EntryKind.SERVICE_INTENTIONS, "Name": name}
        return to_labels(_read_entry(document, value, "spec", namespace, validate=document in draft.applied))
    if not draft.owns(document, service):
        raise document.refuse("", f"is about the service {service!r}, which belongs to another namespace")
    # A name takes precedence over `*`, also in the document that has the entry.
    other = draft.find(ServiceIntentionsConfigEntry, service) or ServiceIntentionsConfigEntry()
    named = [source.name for source in other.sources or () if origin_of(source) == HERE and not source.audit]
    return Denial(document, service, callers, tuple(item for item in named if item not in (*callers, WILDCARD)))


def _emit_intentions(document: Document, draft: Draft, resolved: ConfigEntry | Denial) -> None:
    if isinstance(resolved, Denial):
        draft.denials.append(resolved)
    else:
        draft.add(document, resolved)


def _list_restricted(spec: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the sources that possibly invalid intentions restrict."""

    def is_restricted(source: Mapping[str, Any]) -> bool:
        permissions = source.get("permissions")
        rules = permissions if permissions and isinstance(permissions, list) else [source]
        return bool(spec.get("jwt")) or any(not isinstance(x, dict) or x.get("action") != "allow" for x in rules)

    sources = spec.get("sources") or []
    if not isinstance(sources, list) or not all(isinstance(source, dict) for source in sources):
        return [{}]
    return [source for source in sources if source.get("audit") is not True and is_restricted(source)]


def _resolve_caller(document: Document, source: Mapping[str, Any], namespace: str) -> str:
    """Return the name of a source in a namespace; `*` if it is invalid or elsewhere, which only that reaches."""
    name = source.get("name")
    if not isinstance(name, str) or not name or WILDCARD in name:
        name = WILDCARD
    places = document.names.caller_namespaces(document.reference.namespace, name) or [namespace]
    is_elsewhere = names_other_namespace(source, namespace) or places != [namespace]
    return WILDCARD if is_elsewhere and has_namespaces([document]) else name


def is_of_other_mesh(reference: Reference) -> bool:
    """Return whether a document is neither an entry nor a resource of consul-k8s."""
    return reference.group not in (GROUP, NATIVE_GROUP)


def has_namespaces(documents: Iterable[Document]) -> bool:
    """Return whether the entry of some documents may refer to other namespaces.

    Only a server knows whether they are enabled. Anywhere else, native entries and the documents of a cluster get the
    benefit of the doubt.
    """
    if (enabled := NAMESPACES_IN_JSON.get()) is not None:
        return enabled
    return all(item.reference.group == NATIVE_GROUP or item.names.in_kubernetes for item in documents)


def names_other_namespace(value: Mapping[str, Any], own: str = "") -> bool:
    """Return whether a native entry, or a part of one, is not for the namespace `own`."""
    return any(key.lower() == "namespace" and item not in (None, "", spelled(own)) for key, item in value.items())


def _parse_entry(document: Document, value: dict[str, Any], namespace: str) -> ConfigEntry:
    previous = NAMESPACES_IN_JSON.set(has_namespaces([document]))
    try:
        entry: ConfigEntry = parse_entry(value)
    finally:
        NAMESPACES_IN_JSON.reset(previous)
    if names_other_namespace(value):
        raise RpcError(ONLY_IN_DEFAULT)
    return msgspec.structs.replace(entry, namespace=namespace)


def with_own_providers(document: Document, value: Struct) -> Struct:
    """Return a struct with the names of the JWT providers that it means in a document's namespace."""

    def rename(item: Any) -> Any:
        if not isinstance(item, IntentionJWTProvider):
            return item
        return msgspec.structs.replace(item, name=document.names.jwt_provider(document.reference.namespace, item.name))

    return map_structs(value, rename)


def _with_moved_callers(document: Document, entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Return intentions whose sources keep their meaning when they, or the destination, move to another namespace."""
    named = {(source.name, source.namespace) for source in entry.sources or () if not source.peer}
    sources = []
    for source in entry.sources or ():
        is_relative = not (source.namespace or source.peer or source.sameness_group)
        places = document.names.caller_namespaces(document.reference.namespace, source.name) if is_relative else None
        spellings = [source.namespace] if places is None else map(spelled, places)
        sources += [
            msgspec.structs.replace(source, namespace=place)
            for place in spellings
            if places is None or (source.name, place) not in named
        ]
    return msgspec.structs.replace(entry, sources=sources) if sources else entry


def _without_empty_permissions(document: Document, entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Report what `check_unambiguous` refuses in files, and leave out the permissions that would allow everything."""
    sources = []
    for source in entry.sources or ():
        if WILDCARD in source.peer and source.action != "allow":
            document.note("spec.sources", f"has the peer {source.peer!r}, which matches no caller: name each peer")
        permissions = source.permissions or []
        kept = [item for item in permissions if item.action != "allow" or not has_empty_conditions(item)]
        if len(kept) < len(permissions):
            reason = f"has a permission for {source.name} whose lists are all empty, so it allows nothing"
            document.note("spec.sources", reason, DENIES_MORE)
            source = msgspec.structs.replace(source, permissions=kept or None, action=source.action if kept else "deny")
        sources.append(source)
    return msgspec.structs.replace(entry, sources=sources) if sources else entry


def _read_entry(
    document: Document, value: dict[str, Any], field: str = "", namespace: str = "", validate: bool = False
) -> ConfigEntry:
    try:
        entry = with_own_providers(document, _parse_entry(document, value, namespace))
        if isinstance(entry, ServiceIntentionsConfigEntry):
            entry = _with_moved_callers(document, entry)
        if validate:
            normalize_entry(entry, has_namespaces([document]))
        if isinstance(entry, ServiceIntentionsConfigEntry) and document.names.is_applied():
            entry = _without_empty_permissions(document, entry)
    except RpcError as error:
        raise document.refuse(field, f"is not valid: {error.text}") from None
    except WeakError as error:
        reasons = re.findall(r"\* (.*)", str(error)) or [str(error)]
        raise document.refuse(field, f"is not valid: {'; '.join(reasons)}") from None
    if document.names.in_kubernetes and isinstance(entry, ServiceConfigEntry) and code_of_entry(entry):
        entry = mark_entry(entry)  # Written with the controller's token, not its author's.
    links = (entry.services if isinstance(entry, TerminatingGatewayConfigEntry) else None) or ()
    if document.names.in_kubernetes and any(item.external for item in links):
        raise document.refuse(field, "has a service that is External, which only a ServiceEntry can define")
    return entry


KINDS: dict[tuple[str, str], Translator] = {
    **{(NATIVE_GROUP, kind): _translate_native for kind in CONFIG_ENTRY_KINDS if kind != EntryKind.BOUND_API_GATEWAY},
    **{(GROUP, kind): _translate_resource for kind in RESOURCES},
    (GROUP, "ServiceIntentions"): Stages(_parse_intentions, _resolve_intentions, _emit_intentions),
}
