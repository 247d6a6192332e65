"""Writes registrations to the catalog, and knows which of them are there."""

import asyncio
import hashlib
import itertools
import logging
import re
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from eventloop.fairness import checkpoint
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.reconciler import WorkQueue
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.services.registrations import ID, SOURCE, Registrations
from mesh.naming import service_label, split_label
from mesh.services.labels import SYNTHETIC
from model.kinds import PASSING
from model.namespaces import ANY_NAMESPACE

log = logging.getLogger("lictor.kubernetes")

MAX_CONCURRENT_WRITES = 32
"""Maximum concurrent registration writes per source."""
NOTE_PREFIX = "lictor"
"""The prefix of our checks' notes; the Kubernetes cluster and a digest of the registration follow."""
_LEGACY_NOTE = re.compile(f"{NOTE_PREFIX} [0-9a-f]{{16}}")
"""The notes of controllers that supported only one Kubernetes cluster."""


class RegistrationSource(NamedTuple):
    """The Pod or Service that registrations come from."""

    kind: str
    namespace: str
    name: str


class CatalogWriter:
    """The registrations of one Kubernetes cluster. An ID belongs to the source that had it first."""

    def __init__(self, cluster: AsyncApiClient, cluster_id: str, has_namespaces: Callable[[], bool]) -> None:
        self._cluster = cluster
        self._note_prefix = f"{NOTE_PREFIX} {cluster_id} "
        self._has_namespaces = has_namespaces
        self._outdated = Signal[RegistrationSource]()
        self._ids: dict[RegistrationSource, tuple[ID, ...]] = {}
        self._owners: dict[ID, RegistrationSource] = {}
        self._displaced: dict[ID, set[RegistrationSource]] = {}
        """The sources that wait for an ID of another one."""
        self._written_digests: dict[ID, str] = {}
        self._desired_digests: dict[ID, str] = {}

    def watch_outdated(self, kind: str, queue: WorkQueue[Key]) -> None:
        """Have a queue reconcile the sources of one kind that must write again."""
        queue.watch(self._outdated, lambda source: queue.add(source[1:]) if source.kind == kind else None)

    def has_source(self, source: RegistrationSource) -> bool:
        """Return whether a source has registrations."""
        return source in self._ids

    def other_owner(self, source: RegistrationSource, registration: ID) -> RegistrationSource | None:
        """Return the other source that has an ID, if there is one; `source` is requeued when that gives it up."""
        owner = self._owners.get(registration, source)
        if owner == source:
            return None
        self._displaced.setdefault(registration, set()).add(source)
        return owner

    def reserve(self, source: RegistrationSource, desired: Registrations) -> None:
        """Keep a source's registrations from being removed as stale, even if it does not get to write them."""
        if new := [key for key in desired if key not in self._owners]:
            self._ids[source] = (*self._ids.get(source, ()), *new)
            self._owners |= dict.fromkeys(new, source)

    async def write(self, source: RegistrationSource, desired: Registrations) -> None:
        """Replace the registrations of a source. Raises ApiError, after writing those that the servers accept."""
        owned = {key: body for key, body in desired.items() if self.other_owner(source, key) is None}
        removed = [key for key in self._ids.pop(source, ()) if key not in owned]
        if owned:
            self._ids[source] = tuple(owned)
        self._owners |= dict.fromkeys(owned, source)
        for key in removed:
            del self._owners[key]  # Now: if removal fails, the next comparison retries it.
        try:
            rejection = await self._put_all(list(owned.items()))
            for key in removed:
                if key not in self._owners:
                    await self._remove(key)
        finally:
            for key in removed:
                for other in self._displaced.pop(key, ()):
                    self._outdated.emit(other)
        if rejection is not None:
            raise rejection

    async def _put_all(self, items: list[tuple[ID, dict[str, Any]]]) -> Exception | None:
        """Write the registrations that have changed; returns the error of one that was rejected, if any.

        Raises ApiError when the cluster cannot be reached.
        """
        rejection: Exception | None = None
        for start in range(0, len(items), MAX_CONCURRENT_WRITES):
            await checkpoint()
            changed = [item for item in items[start : start + MAX_CONCURRENT_WRITES] if self._update_digest(*item)]
            # A removal that ends before a write has begun forgets the digest, so the write gets it now.
            writes = [self._put(key, body, self._desired_digests[key]) for key, body in changed]
            for error in await asyncio.gather(*writes, return_exceptions=True):
                if isinstance(error, ApiError) and not error.status:
                    raise error
                rejection = error if isinstance(error, Exception) else rejection
        return rejection

    def _update_digest(self, key: ID, body: dict[str, Any]) -> bool:
        """Record the digest of a desired registration; returns whether the catalog has another."""
        digest = self._note_prefix + hashlib.sha256(msgspec.json.encode(body, order="sorted")).hexdigest()[:16]
        self._desired_digests[key] = digest
        return self._written_digests.get(key) != digest

    async def _put(self, key: ID, body: dict[str, Any], digest: str) -> None:
        await self._cluster.put("/v1/catalog/register", {**body, "Check": {**body["Check"], "Notes": digest}})
        self._written_digests[key] = digest

    async def _remove(self, registration: ID) -> None:
        node, (service_id, namespace) = registration[0], split_label(registration[1])
        tenant = {"Namespace": namespace} if namespace else {}
        try:
            await self._cluster.put("/v1/catalog/deregister", {"Node": node, "ServiceID": service_id, **tenant})
        except ApiError as error:
            if not (namespace and error.status == 404):  # It is gone with its namespace.
                raise
        for digests in (self._written_digests, self._desired_digests):
            digests.pop(registration, None)
        if (owner := self._owners.get(registration)) is not None:
            self._outdated.emit(owner)  # It came back meanwhile.
        elif not any(other == node for other, _ in itertools.chain(self._written_digests, self._owners)):
            # Others may have registered services on a node with the same name.
            remaining = await self._cluster.get(join_path("/v1/catalog/node-services", node), **self._everywhere())
            if remaining is not None and not remaining["Services"]:
                await self._cluster.put("/v1/catalog/deregister", {"Node": node})

    def _everywhere(self) -> dict[str, str]:
        return {"ns": ANY_NAMESPACE} if self._has_namespaces() else {}

    async def read(self) -> dict[ID, bool]:
        """Read which of our registrations the catalog has; returns whether each is ready. Raises ApiError."""
        before, digests, readiness = dict(self._written_digests), dict[ID, str](), dict[ID, bool]()
        for meta in (f"{SYNTHETIC}:true", f"{SOURCE}:kubernetes"):
            for node in await self._cluster.get("/v1/catalog/nodes", **{"node-meta": meta}) or ():
                name = node["Node"]
                for check in await self._cluster.get(join_path("/v1/health/node", name), **self._everywhere()) or ():
                    # consul-k8s and the controllers of other clusters register their services in the same way.
                    notes = check["Notes"]
                    if check["ServiceID"] and (notes.startswith(self._note_prefix) or _LEGACY_NOTE.fullmatch(notes)):
                        key = name, service_label(check["ServiceID"], check.get("Namespace", ""))
                        digests[key], readiness[key] = notes, check["Status"] == PASSING
        for key in before.keys() | self._written_digests.keys():
            current = self._written_digests.get(key)
            if current is None and key in before:
                digests.pop(key, None)
            elif current is not None and current != before.get(key):
                digests[key] = current  # Written during the catalog read, which may have missed it.
        self._written_digests = digests
        return readiness

    async def read_services(self, node: str) -> list[dict[str, Any]]:
        """Return the services of a node, whoever has registered them. Raises ApiError."""
        listing = await self._cluster.get(join_path("/v1/catalog/node-services", node), **self._everywhere())
        return (listing and listing["Services"]) or []

    async def repair(self) -> None:
        """Remove stale registrations, and requeue the sources of missing ones. Raises ApiError."""
        await self.read()
        for key in list(self._written_digests):
            if key not in self._owners:
                log.info("removing a service that Kubernetes no longer has: service=%s node=%s", key[1], key[0])
                await self._remove(key)
        for source, keys in list(self._ids.items()):
            await checkpoint()
            if any(self._written_digests.get(key) != self._desired_digests.get(key) for key in keys):
                self._outdated.emit(source)
