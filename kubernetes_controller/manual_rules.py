"""Keeps a copy of the intentions and workload policies that Kubernetes has no documents for.

Servers that have lost their data get them again before any proxy is served. Otherwise a call that only such a rule
denies would pass until somebody restores a snapshot.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.kept_objects import object_path, read_or_create
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods.login_hold import follows_loss, read_hold
from kubernetes_controller.secrets import RULES_SECRET, decode_secret, encode_secret
from mesh.entries.plan import format_entry, key_of
from model.errors import ClusterUnavailable, ForwardingInterrupted, WriteFailed
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, resolve, spelled
from model.parsers.config_entry_input import parse_entry
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.intentions import SourceIntention

log = logging.getLogger("lictor.kubernetes")

KINDS = EntryKind.SERVICE_INTENTIONS, EntryKind.WORKLOAD_POLICY
"""The keys of the Secret. Each has a list of entries as JSON, or `TOO_LARGE`."""
TOO_LARGE = "too large"
MAX_BYTES = 500_000
"""For each kind: a Secret may have 1 MiB."""
POLL_INTERVAL = 1.0
_ALLOW, _DENY = "allow", "deny"
_CLOSED = "Stands in for a narrower rule that was lost with the servers' data: restore a snapshot"
_TRANSIENT = ClusterUnavailable, ForwardingInterrupted, WriteFailed
_ADVICE = f"restore a snapshot, or delete the Secret {RULES_SECRET}: then the calls that only these entries deny pass"


class ManualRules:
    """Copies the rules to a Secret, and writes them back after a loss."""

    def __init__(self, context: ControllerContext, keeper: NamespaceKeeper, is_submitted: Callable[[], bool]) -> None:
        """`is_submitted` says whether the documents are written: rules may need their protocols and namespaces."""
        self._context = context
        self._cluster = context.cluster
        self._method = context.settings.auth_method
        self._keeper = keeper
        self._is_submitted = is_submitted
        self._is_written = False
        self._indexes: dict[str, int] = {}
        self._parts: dict[str, dict[tuple[str, str, int], dict[str, Any] | None]] = {kind: {} for kind in KINDS}
        """The manual part of each entry, by its kind, and by its namespace, name and index."""
        self._repair = context.reconciler.add_singleton("writing the manual rules again", self._write_back)
        for kind in KINDS:
            context.reconciler.add_singleton(f"copying manual {kind}", partial(self._copy, kind), resync=POLL_INTERVAL)

    def is_written(self) -> bool:
        """Return whether the servers have the rules of the copy, or have not lost them."""
        return self._is_written

    async def _copy(self, kind: str) -> None:
        """Wait for a change of the entries of one kind, and store the manual ones."""
        if not await self._is_whole():
            return
        everywhere = {"ns": ANY_NAMESPACE} if self._keeper.is_enabled() else {}
        known = self._indexes.pop(kind, 0)  # The attempt after a failure must not wait for a change.
        rows, index = await self._cluster.blocking_get(f"/v1/config/{kind}", known, "10s", **everywhere)
        earlier, parts = self._parts[kind], {}
        for row in rows or ():
            version = namespace, name, _ = row.get("Namespace", ""), row["Name"], row["ModifyIndex"]
            parts[version] = earlier[version] if version in earlier else await self._read_part(kind, name, namespace)
        self._parts[kind] = parts
        text = msgspec.json.encode([part for part in parts.values() if part is not None])
        if await self._is_whole():  # Otherwise the list may be that of empty servers.
            await self._store(kind, text.decode() if len(text) <= MAX_BYTES else TOO_LARGE)
            self._indexes[kind] = index

    async def _is_whole(self) -> bool:
        """Return whether the servers need no repair. The hold begins before the auth method is created."""
        has_method = await self._cluster.get(f"/v1/acl/auth-method/{self._method}") is not None
        return has_method and await read_hold(self._cluster, self._method) == ""

    async def _read_part(self, kind: str, name: str, namespace: str) -> dict[str, Any] | None:
        """Return the manual part of an entry as it can be written again; None if it has no rule."""
        tenant = {"ns": namespace} if namespace else {}
        found = await self._cluster.get(join_path(f"/v1/internal/manual-entry/{kind}", name), **tenant)
        if found is None:
            raise ApiError("the server is older than 0.9", 404)
        if not found:
            return None
        entry = parse_entry(found[0])
        if isinstance(entry, ServiceIntentionsConfigEntry):
            if not (entry.sources or entry.jwt):
                return None
            entry = replace(entry, sources=list(map(_drop_legacy_fields, entry.sources or ())))
        return format_entry(entry)

    async def _store(self, kind: str, text: str) -> None:
        api, home = self._context.api, self._context.home
        if decode_secret(await read_or_create(api, "Secret", home, RULES_SECRET)).get(kind) != text:
            await api.merge(object_path("Secret", home, RULES_SECRET), {"data": encode_secret({kind: text})})
            if text == TOO_LARGE:
                log.warning("too many manual entries for a copy; a loss of all volumes needs a snapshot: kind=%s", kind)

    async def _write_back(self) -> None:
        if not self._is_submitted():
            self._repair.add_after(None, POLL_INTERVAL)
            return
        if follows_loss(await read_hold(self._cluster, self._method) or ""):
            secret = await self._context.api.find(object_path("Secret", self._context.home, RULES_SECRET))
            problems = []
            for kind, text in decode_secret(secret or {}).items():
                if text == TOO_LARGE:
                    problems.append(f"all of the kind {kind}, which were too many for a copy")
                    continue
                for entry in map(parse_entry, msgspec.json.decode(text)):
                    if refusal := await self._write(entry):
                        problems.append(f"{key_of(entry)} ({refusal})")
            if problems:
                raise ApiError(f"these manual entries are missing: {'; '.join(problems)}. To go on, {_ADVICE}", 409)
        self._is_written = True

    async def _write(self, entry: ConfigEntry) -> str:
        """Write an entry of the copy; returns why that is impossible, or "". Raises ApiError."""
        key = key_of(entry)
        if key.namespace == ANY_NAMESPACE and not self._keeper.is_enabled():
            return "intentions to */* need namespaces"
        if key.namespace and not await self._ensure_namespace(key.namespace):
            log.warning("a manual entry waits for a snapshot, as its namespace does: %s", key)
            return ""
        tenant = {"ns": spelled(key.namespace)} if key.namespace else {}
        row = await self._cluster.get(join_path(f"/v1/config/{key.kind}", key.name), **tenant)
        put = partial(self._put, {**tenant, "cas": str(row["ModifyIndex"] if row is not None else 0)})
        present = parse_entry(row) if row is not None else None
        if isinstance(entry, ServiceIntentionsConfigEntry) and isinstance(present, ServiceIntentionsConfigEntry):
            entry = combine_intentions(present, entry)
        if not (refusal := await put(entry)):
            log.info("wrote a manual entry again: %s", key)
            return ""
        if isinstance(entry, ServiceIntentionsConfigEntry) and not await put(close_intentions(entry)):
            log.warning("callers with permissions or a JWT are denied until a restore: %s: %s", key, refusal)
            return ""
        return refusal

    async def _put(self, params: Mapping[str, str], entry: ConfigEntry) -> str:
        """Write an entry; returns why the servers refuse it, or "". Raises ApiError if another attempt may succeed."""
        try:
            is_written = await self._cluster.put("/v1/config", format_entry(entry), **params)
        except ApiError as error:
            if error.status not in (400, 500) or isinstance(error.cause, _TRANSIENT):
                raise
            return str(error)
        if not is_written:
            raise ApiError(f"the entry {key_of(entry)} has changed meanwhile", 409)
        return ""

    async def _ensure_namespace(self, namespace: str) -> bool:
        """Create a namespace if Pods may be in it; returns whether it exists. Raises ApiError."""
        for item in list(self._context.informers.namespaces):
            if namespace in self._keeper.map.targets(item.metadata.name):
                if reason := await self._keeper.ensure(item.metadata.name):
                    raise ApiError(reason, 409)
                return True
        if not self._keeper.is_enabled():
            return False
        return namespace == ANY_NAMESPACE or await self._cluster.get(join_path("/v1/namespace", namespace)) is not None


def _drop_legacy_fields(source: SourceIntention) -> SourceIntention:
    """Only the API for intentions with IDs may write these fields."""
    return replace(source, legacy_id="", legacy_meta=None, legacy_create_time=None, legacy_update_time=None)


def combine_intentions(
    present: ServiceIntentionsConfigEntry, copied: ServiceIntentionsConfigEntry
) -> ServiceIntentionsConfigEntry:
    """Return the sources of both entries; of two for the same caller, the stricter one."""
    sources: dict[tuple[str, ...], SourceIntention] = {}
    for source in (*(present.sources or ()), *(copied.sources or ())):
        caller = source.peer, source.sameness_group, resolve(source.namespace, present.namespace), source.name
        sources[caller] = _choose_stricter(sources[caller], source) if caller in sources else source
    meta = {**(present.meta or {}), **(copied.meta or {})} or None
    return replace(present, jwt=copied.jwt or present.jwt, meta=meta, sources=list(sources.values()))


def _choose_stricter(first: SourceIntention, second: SourceIntention) -> SourceIntention:
    if first.audit != second.audit:
        return second if first.audit else first
    if first.action == _DENY or second.action == _ALLOW:
        return first
    if first.permissions and first.permissions == second.permissions:
        return first
    if second.action == _DENY or first.action == _ALLOW:
        return second
    return replace(first, action=_DENY, permissions=None, description=_CLOSED)


def close_intentions(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Return intentions that need no protocol and no JWT provider: the callers that need one are denied."""
    sources = [
        replace(source, action=_DENY, permissions=None, description=_CLOSED)
        if source.permissions or entry.jwt
        else source
        for source in entry.sources or ()
    ]
    return replace(entry, jwt=None, sources=sources)
