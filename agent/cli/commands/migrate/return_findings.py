"""Lists what would stop working if Consul 1.16 restored a snapshot. Pure."""

import re
from collections.abc import Iterator
from typing import Any, BinaryIO

from agent.cli.commands.migrate.findings import DIFFERS, MUST, Finding
from agent.diagnostics.findings import shorten
from mesh.documents.rows import DOCUMENTS
from mesh.services.metadata import consul_metadata_problem
from mesh.services.native import is_grpc_program
from model.codec.wire import Wire, from_wire
from model.commands import CommandType
from model.compat.consul_support import (
    ENTRY_KINDS,
    RECORD_TYPES,
    Loss,
    UnsupportedSetting,
    find_policy_losses,
    find_unsupported,
)
from model.errors import RpcError
from model.feature_gates import RESTRICT_PROXY_CODE
from model.go.json import decode_json
from model.kinds import EntryKind
from model.membership import SEGMENT_KEY, lacks_gossip
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLRole, ACLToken
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntryRequest, kind_of
from model.structs.kv import DirEntry
from model.structs.operator import AutopilotConfig, Retention, SystemMetadataEntry
from model.structs.queries import PreparedQuery
from server.fsm import read_records
from server.spiffe.rows import JWT_KEYS
from server.state import stash
from server.state.config_entries import entry_name
from server.state.feature_gates import NEW_DEFAULTS, POLICY, is_enabled
from server.state.query_templates import render
from server.state.small_tables import RETENTION
from server.state.store import Store

_ROW_TYPES: dict[int, tuple[type[Wire], str]] = {
    CommandType.ACL_AUTH_METHOD: (ACLAuthMethod, "auth method {0.name}"),
    CommandType.ACL_BINDING_RULE: (ACLBindingRule, "binding rule {0.id} of {0.auth_method}"),
    CommandType.ACL_ROLE: (ACLRole, "role {0.name}"),
    CommandType.ACL_TOKEN: (ACLToken, "token {0.accessor_id}"),
    CommandType.AUTOPILOT: (AutopilotConfig, "autopilot"),
    CommandType.KVS: (DirEntry, "key {0.key}"),
    CommandType.PREPARED_QUERY: (PreparedQuery, "prepared query {0.id} {0.name}"),
}
"""Maps each record type to its struct and its name in findings."""
_LOSSES = {
    Loss.RESTRICTION: (MUST, "Consul may allow what lictor refuses. Replace the setting, or remove what it protects."),
    Loss.OUTAGE: (MUST, "This stops working in Consul: calls or queries may fail or be denied. Replace or remove it."),
    Loss.FEATURE: (DIFFERS, ""),
}
"""The level and the advice for each kind of loss."""
_NAMESPACES_ADVICE = (
    "Move what you need to default, save that with `lictor snapshot save -namespace=default FILE`, and check the file"
    " with -snapshot."
)
_GOSSIP_ADVICE = "Move these nodes to the default gossip pool, where all must reach each other (docs/networks.md)."
_INVALID_ADVICE = "Do not restore this file in Consul. Correct the value, and save a new snapshot."
_NEWER_SYNTAX = re.compile(r"(?P<newer>\\C|\(\?<\w+>|\(\?P<\w*[^\x00-\x7f])|\\.")
"""What RE2 accepts and Go 1.20, which Consul 1.16 is built with, does not. Other escapes are skipped."""
_FATAL_ADVICE = "Do not restore this file in Consul. Save a new snapshot with lictor 0.7 or later."


def check_snapshot(state: BinaryIO) -> Iterator[Finding]:
    """Check the records of an archive. Raises ValueError for invalid ones."""
    documents, gates = 0, Store()
    spellings: dict[tuple[str, str], list[str]] = {}
    restricting: set[tuple[str, str]] = set()
    segmented, attached = set[str](), set[str]()
    programs: set[str] = set()
    for kind, value in read_records(state)[1]:
        if kind == CommandType.NAMESPACE:  # These come first, and make the other findings meaningless.
            yield Finding(MUST, "namespaces", "are enabled, so Consul refuses the snapshot", _NAMESPACES_ADVICE)
            return
        if kind not in RECORD_TYPES:
            yield Finding(MUST, f"record of type {kind}", "crashes Consul", _FATAL_ADVICE)
        elif kind == CommandType.CONFIG_ENTRY:
            entry: Any = from_wire(ConfigEntryRequest, value).entry
            name = entry_name(entry)
            spellings.setdefault((kind_of(entry), name.lower()), []).append(name)
            if _restricts(entry):
                restricting.add((kind_of(entry), name.lower()))
            yield from _check_entry(entry)
        elif kind == CommandType.REGISTER:
            registration = from_wire(RegisterRequest, value)
            yield from _check_registration(registration)
            if not registration.peer_name and (registration.node_meta or {}).get(SEGMENT_KEY):
                segmented.add(registration.node)
            if not registration.peer_name and registration.check is not None and lacks_gossip((registration.check,)):
                attached.add(registration.node)
            if not registration.peer_name and registration.service and is_grpc_program(registration.service):
                programs.add(registration.service.service)
        elif kind == CommandType.SYSTEM_METADATA:
            metadata = from_wire(SystemMetadataEntry, value)
            documents += metadata.key.startswith(DOCUMENTS)
            if metadata.key in (POLICY, NEW_DEFAULTS):
                gates.metadata.rows.put(metadata)
            yield from _check_metadata(metadata)
        elif kind in _ROW_TYPES:
            cls, name = _ROW_TYPES[kind]
            row = from_wire(cls, value)
            yield from _check_row(name.format(row).rstrip(), row)
            if isinstance(row, PreparedQuery) and row.template.type:
                yield from _check_template(name.format(row).rstrip(), row)
    for key, names in spellings.items():
        if len(names) > 1:
            yield _describe_collision(key[0], names, key in restricting)
    if segmented:
        text = f"only Consul Enterprise has them; other editions remove {shorten(sorted(segmented))}"
        yield Finding(MUST, "network segments", text, f"{_GOSSIP_ADVICE} Then remove `segments` from the servers.")
    if attached:
        yield Finding(MUST, "agents without gossip", f"Consul removes {shorten(sorted(attached))}", _GOSSIP_ADVICE)
    if programs:
        text = f"Consul cannot configure {shorten(sorted(programs))}"
        yield Finding(MUST, "gRPC without proxies", text, "Give them sidecars.")
    if is_enabled(gates, RESTRICT_PROXY_CODE):  # New clusters enable it, and Consul has no equivalent.
        text = "Consul accepts Lua, Wasm and raw Envoy configuration from every token that may write the service"
        yield Finding(DIFFERS, f"feature gate {RESTRICT_PROXY_CODE}", text, "Review who has service:write.")
    if documents:
        yield Finding(DIFFERS, "documents", f"Consul keeps the entries made from them, and ignores all {documents}")


def _restricts(entry: Any) -> bool:
    """Return whether Consul might allow more access if another entry replaced this one."""
    if kind_of(entry) == EntryKind.SERVICE_DEFAULTS:
        # Without the protocol, intention permissions have no requests to match; extensions may enforce authorization.
        return bool(entry.envoy_extensions or entry.mutual_tls_mode or entry.protocol not in ("", "tcp"))
    return kind_of(entry) not in (EntryKind.SERVICE_RESOLVER, EntryKind.SERVICE_SPLITTER)


def _describe_collision(kind: str, names: list[str], restricts: bool) -> Finding:
    subject = " and ".join(f"{kind}/{name}" for name in sorted(names))
    text = "differ only in case, so Consul keeps one of them for all these names"
    advice = "Merge them into one entry, or rename one."
    if restricts:
        return Finding(MUST, subject, f"{text}, and may then allow what lictor refuses", advice)
    return Finding(DIFFERS, subject, f"{text}; they do not restrict access", advice)


def _check_row(subject: str, row: Wire) -> Iterator[Finding]:
    return _describe_settings(subject, find_unsupported(row))


def _check_template(subject: str, query: PreparedQuery) -> Iterator[Finding]:
    if newer := [found["newer"] for found in _NEWER_SYNTAX.finditer(query.template.regexp) if found["newer"]]:
        yield Finding(MUST, subject, f"its Regexp crashes Consul: {newer[0]} is not supported", _INVALID_ADVICE)
    try:
        render(query, query.name, "")
    except RpcError as error:
        yield Finding(MUST, subject, f"crashes Consul: {error}", _INVALID_ADVICE)


def _describe_settings(subject: str, settings: list[UnsupportedSetting]) -> Iterator[Finding]:
    for loss, (level, advice) in _LOSSES.items():
        matching = [setting for setting in settings if setting.loss is loss]
        if dropped := [setting.path for setting in matching if not setting.value]:
            yield Finding(level, subject, f"Consul drops {', '.join(dropped)}", advice)
        if values := [f'{setting.path} "{setting.value}"' for setting in matching if setting.value]:
            yield Finding(level, subject, f"Consul does not support {', '.join(values)}", advice)


def _check_entry(entry: Any) -> Iterator[Finding]:
    subject = f"{kind_of(entry)}/{entry_name(entry)}"
    if kind_of(entry) in ENTRY_KINDS:
        yield from _check_row(subject, entry)
    else:
        yield Finding(MUST, subject, "this kind of entry crashes Consul", _FATAL_ADVICE)


def _check_registration(registration: RegisterRequest) -> Iterator[Finding]:
    if (service := registration.service) is not None:
        subject = f"service {service.id} on {registration.node}"
        yield from _check_row(subject, service)
        if problem := consul_metadata_problem(service.kind, service.meta):
            yield Finding(MUST, subject, f"its Meta crashes Consul: {problem}", _INVALID_ADVICE)
    if registration.check is not None:
        yield from _check_row(f"check {registration.check.check_id} on {registration.node}", registration.check)


def _check_metadata(metadata: SystemMetadataEntry) -> Iterator[Finding]:
    if metadata.key.startswith(stash.PREFIX):
        subject = metadata.key.removeprefix(stash.PREFIX)
        kind = subject.partition("/")[0]
        if kind == EntryKind.WORKLOAD_POLICY and (lost := list(find_policy_losses(stash.decode_stashed(metadata)))):
            yield from _describe_settings(subject, lost)
        elif kind in CONFIG_ENTRY_KINDS.keys() - ENTRY_KINDS:
            yield Finding(DIFFERS, subject, "Consul does not support this kind of entry, so it has no effect there")
    elif metadata.key == JWT_KEYS:
        yield Finding(DIFFERS, "SPIFFE", "Consul has no Workload API, JWT-SVIDs or bundle endpoint")
    elif metadata.key == POLICY:
        yield Finding(DIFFERS, "feature gates", "have no effect in Consul")
    elif metadata.key == RETENTION:
        settings = decode_json(Retention, metadata.value.encode(), unknown="ignore")
        if settings.key_history_bytes:
            yield Finding(DIFFERS, "history of keys", "is not part of a snapshot, and Consul records none")
        if settings.dead_node_timeout or settings.dead_service_timeout:
            yield Finding(DIFFERS, "retention", "Consul ignores the timeouts for dead nodes and services")
