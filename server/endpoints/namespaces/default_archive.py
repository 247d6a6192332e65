"""Reduces a snapshot to the namespace `default`, for Consul and for releases without namespaces. Pure.

Those take every namespace for `default`. So the rows of others are left out, and a row of `default` that refers to
another namespace is refused, unless it can be rewritten without changing what it means for `default`.
"""

import io
import re
from collections.abc import Iterator
from typing import Any, BinaryIO

import msgspec

from mesh.intentions import WILDCARD, normalize_intentions
from model.acl.namespace_rules import has_namespace_rules
from model.acl.rules import Rules, parse_stored_rules
from model.codec.wire import from_wire, pack_builtins, to_wire
from model.commands import CommandType
from model.compat.namespace_fields import find_namespace_fields
from model.errors import InvalidNamespace
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, stored
from model.store.tables import NAMESPACE_EXTINCTION
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLPolicy, ACLRole, ACLToken
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest, kind_of
from model.structs.intentions import SourceIntention
from model.structs.namespace import Namespace
from model.structs.queries import PreparedQuery
from model.structs.session import Session
from server.endpoints.namespaces.obstacles import join_names
from server.fsm import read_records
from server.state.config_entries import entry_name
from server.state.namespaces import INDEX

_NAMESPACE_INDEX = re.compile(rf"(peer\.[^:]*:)?ns\.|({INDEX}|{NAMESPACE_EXTINCTION})$")
_ROWS: dict[int, tuple[Any, str]] = {
    CommandType.ACL_AUTH_METHOD: (ACLAuthMethod, "auth method {0.name}"),
    CommandType.ACL_BINDING_RULE: (ACLBindingRule, "binding rule {0.id}"),
    CommandType.ACL_POLICY: (ACLPolicy, "policy {0.name}"),
    CommandType.ACL_ROLE: (ACLRole, "role {0.name}"),
    CommandType.ACL_TOKEN: (ACLToken, "token {0.accessor_id}"),
    CommandType.PREPARED_QUERY: (PreparedQuery, "prepared query {0.id}"),
    CommandType.SESSION: (Session, "session {0.id}"),
}
"""By record type, the rows that may refer to namespaces, and their names in errors."""


def keep_default(state: BinaryIO, default_allow: bool) -> io.BytesIO:
    """Return the records of `default` in those of a snapshot. Raises InvalidNamespace with all that is refused.

    `default_allow` is whether ACLs allow what no rule mentions.
    """
    header, records = read_records(state)
    selection, result = _Selection(default_allow), io.BytesIO()
    result.write(pack_builtins(header))
    for kind, value in records:
        if (kept := selection.select(kind, value)) is not None:
            result.write(bytes((kind,)) + pack_builtins(kept))
    if selection.refused:
        raise InvalidNamespace(
            f'"{DEFAULT_NAMESPACE}" cannot be saved alone, as these would change their meaning without namespaces: '
            f"{join_names(selection.refused, '; ')}. Change or delete them first."
        )
    result.seek(0)
    return result


class _Selection:
    """Decides about the records of one snapshot, in their order."""

    def __init__(self, default_allow: bool) -> None:
        self._default_allow = default_allow
        self._dropped_sessions: set[str] = set()
        self.refused: list[str] = []

    def select(self, kind: int, value: Any) -> Any:
        """Return the record to write in place of one; None to leave it out."""
        if kind == CommandType.NAMESPACE:
            namespace = from_wire(Namespace, value)
            has_defaults = namespace.acls is not None and namespace.acls.has_links
            if namespace.name == DEFAULT_NAMESPACE and has_defaults and self._default_allow:
                self.refused.append("the default policies and roles of default, which may deny something")
            return None
        if kind == CommandType.INDEX:
            return None if _NAMESPACE_INDEX.match(value["Key"]) else value
        if kind == CommandType.CONFIG_ENTRY:
            return self._select_entry(from_wire(ConfigEntryRequest, value).entry)
        if kind == CommandType.REGISTER:
            return value if self._keeps_registration(from_wire(RegisterRequest, value)) else None
        if kind == CommandType.SERVICE_VIRTUAL_IP:
            return None if value["Service"]["ServiceName"].get("Namespace") else value
        if isinstance(value, dict) and value.get("Namespace"):
            if kind == CommandType.SESSION:
                self._dropped_sessions.add(value["ID"])
            return None
        if kind == CommandType.PREPARED_QUERY and value["Session"] in self._dropped_sessions:
            return None
        if kind in _ROWS:
            cls, name = _ROWS[kind]
            row = from_wire(cls, value)
            self._check(name.format(row), row)
        return value

    def _keeps_registration(self, registration: RegisterRequest) -> bool:
        if any(row is not None and row.namespace for row in (registration.service, registration.check)):
            return False
        if registration.service is not None:
            self._check(f"service {registration.service.id} on {registration.node}", registration.service)
        return True

    def _select_entry(self, entry: Any) -> Any:
        namespace, name = getattr(entry, "namespace", ""), f"{kind_of(entry)}/{entry_name(entry)}"
        if namespace == ANY_NAMESPACE:
            self.refused.append('the intentions to "*/*"')
        if namespace:
            return None
        if isinstance(entry, ServiceIntentionsConfigEntry) and any(map(_is_foreign, entry.sources or ())):
            entry = _with_default_sources(entry)
            if not entry.sources and not entry.jwt:
                return None
        self._check(name, entry)
        return to_wire(ConfigEntryRequest(entry=entry))

    def _check(self, name: str, row: Any) -> None:
        if references := list(_find_references(row)):
            self.refused.append(f"{name} ({', '.join(references[:3])})")


def _find_references(row: Any) -> Iterator[str]:
    yield from (field.path for field in find_namespace_fields(row))
    if isinstance(row, ACLPolicy) and has_namespace_rules(row):
        rules = parse_stored_rules(row.rules)
        for block, inner in rules.blocks.items():
            if block.covers(DEFAULT_NAMESPACE) and not _has_all(rules, inner):
                yield f"rules that are only in {block}"
    if isinstance(row, ACLAuthMethod):
        yield from (
            f"Config.{key}" for key, value in (row.config or {}).items() if key.lower() == "mapnamespaces" and value
        )


def _has_all(outer: Rules, inner: Rules) -> bool:
    """Return whether the rules of a block are repeated outside of it, where they apply without namespaces."""
    cluster = {name: level for name, level in inner.cluster.items() if name != "namespace"}
    return cluster.items() <= outer.cluster.items() and all(
        grants.exact.items() <= outer.named[kind].exact.items()
        and grants.prefix.items() <= outer.named[kind].prefix.items()
        for kind, grants in inner.named.items()
    )


def _is_foreign(source: SourceIntention) -> bool:
    """Return whether a source is in other namespaces of this cluster. Those of peers continue to exist."""
    return bool(stored(source.namespace)) and not source.peer and not source.sameness_group


def _with_default_sources(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Return intentions without foreign sources; `*/*` becomes `*`, unless that exists and so decides first."""
    sources = entry.sources or []
    kept = [source for source in sources if not _is_foreign(source)]
    if not any(source.name == WILDCARD and not source.peer and not source.sameness_group for source in kept):
        everyone = (source for source in sources if _is_foreign(source) and source.namespace == ANY_NAMESPACE)
        kept += [msgspec.structs.replace(source, namespace="") for source in everyone]
    return normalize_intentions(msgspec.structs.replace(entry, sources=kept))
