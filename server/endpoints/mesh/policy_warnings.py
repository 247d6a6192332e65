"""Finds the stored rules that admit more than they seem to, for `lictor check` and the leader's log.

A write reports only what it can see then. Services, intentions and releases that come later have the same effects.
"""

import json
import logging
from collections.abc import AsyncIterator
from typing import NamedTuple

from eventloop.fairness import checkpoint
from mesh import intentions as logic
from mesh.documents.document import Reference
from mesh.documents.rows import DOCUMENTS, decode_rows
from mesh.documents.state import FILES, SECURITY_KINDS, StoredDocument
from mesh.entries.plan import key_of
from mesh.policies.attribution import attribute_calls
from mesh.policies.index import PolicyIndex
from mesh.policies.selection import find_ignored_restriction, workload_of
from model.kinds import CONNECT_PROXY, EntryKind
from model.names import EntryKey
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_rpc import PolicyWarning, PolicyWarnings
from server.endpoints.mesh.entry_rights import can_read
from server.endpoints.mesh.intentions import intentions_to
from server.endpoints.mesh.policies import calls_from, instances_of, policies_of
from server.endpoints.mesh.selector_remarks import find_shared_labels
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local
from server.state.store import Store

log = logging.getLogger("lictor.leader")

MAX_WARNINGS = 100


class Found(NamedTuple):
    """A warning, and the entries that its reader must be allowed to read."""

    warning: PolicyWarning
    entries: tuple[EntryKey, ...]


@local("ConfigEntry.PolicyWarnings")
async def list_warnings(context: Context, args: DCSpecificRequest) -> PolicyWarnings:
    """Return the first warnings about entries that the token may read."""
    authz = authorizer(context, args)
    if not authz.allowed_some_anywhere("service", "read") and not authz.allowed("mesh", "read"):
        return PolicyWarnings()  # The search is expensive.
    found = await _find_warnings(context.fsm.store)
    visible = [item.warning for item in found if all(can_read(authz, *key) for key in item.entries)]
    return PolicyWarnings(visible[:MAX_WARNINGS])


class PolicyWarningLog:
    """A task of the leader that logs the warnings once, and so after each upgrade."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Log them, and end."""
        for warning, _ in (await _find_warnings(self._context.fsm.store))[:MAX_WARNINGS]:
            log.warning("a policy admits more than it seems to: problem=%r advice=%r", warning.text, warning.advice)


async def _find_warnings(store: Store) -> list[Found]:
    searches = (find_open_egress, _find_overridden_intentions, _find_missed_services)
    return list(dict.fromkeys([item for search in searches async for item in search(store)]))


async def _list_sidecars(store: Store) -> AsyncIterator[NodeService]:
    for instance in store.catalog.within(store.namespaces.every).all_instances()[0]:
        await checkpoint()
        if instance.service.kind == CONNECT_PROXY:
            yield instance.service


async def find_open_egress(store: Store) -> AsyncIterator[Found]:
    """Yield the policies whose `Egress` drops the `registry-only` of a less specific one."""
    entries, _ = store.config_entries.list_kind(EntryKind.WORKLOAD_POLICY, None, store.namespaces.every)
    entries = [entry for entry in entries if entry.egress is not None]
    mesh, _ = store.config_entries.get(EntryKind.MESH, "mesh")
    if len(entries) < 2 or (mesh is not None and mesh.transparent_proxy.mesh_destinations_only):
        return
    index = PolicyIndex(entries)
    async for sidecar in _list_sidecars(store):
        if (workload := workload_of(sidecar)) and (pair := find_ignored_restriction(index.select(workload))):
            specific, general = keys = tuple(map(key_of, pair))
            text = f"{specific} lets transparent proxies call outside the mesh, although {general} says registry-only"
            advice = "Set its Egress.OutboundPolicy, or its Sidecar's outboundTrafficPolicy: it inherits neither."
            yield Found(PolicyWarning(text, advice), keys)


async def _find_overridden_intentions(store: Store) -> AsyncIterator[Found]:
    if not store.config_entries.list_kind(EntryKind.WORKLOAD_POLICY, None, store.namespaces.every)[0]:
        return
    for service in sorted({sidecar.destination async for sidecar in _list_sidecars(store)}, key=str):
        await checkpoint()
        intentions = logic.for_destination(intentions_to(store, service, None)[0], service)
        for intention in intentions:
            source = logic.source_side(intention)
            is_wide_denial = intention.action == "deny" and intention.destination_name == logic.WILDCARD != source.name
            if intention.source_peer or not (is_wide_denial or intention.permissions or intention.jwt):
                continue
            await checkpoint()
            if logic.find_intention(intentions, source, service) is not intention:
                continue
            calls, instances = calls_from(store, source, None), instances_of(store, service, None)[0]
            for policy in attribute_calls(policies_of(store, service, None), calls, instances, intention).admitting:
                overridden = "its denial for all services" if is_wide_denial else "its intention's permissions or JWT"
                text = f"{key_of(policy)} lets {source} call {service} regardless of {overridden}"
                advice = "Narrow the policy, or write the restriction as a policy that denies."
                yield Found(PolicyWarning(text, advice), (_intentions_key(service),))


async def _find_missed_services(store: Store) -> AsyncIterator[Found]:
    documents, prefix = dict[Reference, StoredDocument](), f"{DOCUMENTS}[{json.dumps(FILES)},"
    for row in store.metadata.list_all(None)[0]:
        await checkpoint()
        if row.key.startswith(prefix):
            decoded, _ = decode_rows([(row.key, row.value)])
            documents |= {name: item for (_, name), item in decoded.items() if name[:2] in SECURITY_KINDS}
    async for reference, named, other in find_shared_labels(store, documents):
        text = f"{reference} applies only to the service {named}, not to {other}, which has the label that it selects"
        advice = "Write the document once more for each service with that label."
        yield Found(PolicyWarning(text, advice), tuple(_intentions_key(ServiceRef(name)) for name in (named, other)))


def _intentions_key(service: ServiceRef) -> EntryKey:
    return EntryKey(EntryKind.SERVICE_INTENTIONS, service.name, service.namespace)
