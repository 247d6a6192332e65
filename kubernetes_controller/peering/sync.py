"""Keeps peerings in sync with their documents.

Documents get no finalizer. Peerings and Secrets record which cluster's document created them, so they are deleted even
if that document was removed while no controller was running.
"""

import logging
from collections.abc import Iterator
from typing import Any, TypeVar

import msgspec

from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.informer import Informer, Key
from kubernetes_controller.client.objects import Resource, timestamp
from kubernetes_controller.client.reconciler import ReconcileError
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.documents.definitions import PEERING_KINDS
from kubernetes_controller.documents.owners import TRUSTED
from kubernetes_controller.documents.sync import list_trusted
from kubernetes_controller.documents.watches import Documents, document_path, synced_status
from kubernetes_controller.peering import plan
from kubernetes_controller.peering.plan import Peering, PeeringError, PeeringSpec, Step, TokenSecret
from mesh.documents.consul import GROUP
from mesh.documents.names import ISTIO_ROOT

log = logging.getLogger("lictor.kubernetes")

T = TypeVar("T")

RESYNC_INTERVAL = "10s"
"""Interval between full comparisons: Secrets without the label and broken streams produce no events."""
DISABLED = "lictor is installed without peering: add -peering to its manifests (Helm: global.peering.enabled)"
UNTRUSTED = f"a peering affects all namespaces, so this one must be listed in the annotation {TRUSTED} of lictor's own"
_PATHS = {kind: f"/apis/{GROUP}/v1alpha1/{kind.lower()}s" for kind in PEERING_KINDS}
_MESHES = f"/apis/{GROUP}/v1alpha1/meshes"


class PeeringSync:
    """Syncs documents to peerings, one peer's name at a time."""

    def __init__(self, context: ControllerContext, documents: Documents) -> None:
        """Unless peering is enabled, the controller may not read Secrets, and only reports that on the documents."""
        self._context = context
        self._api = context.api
        self._cluster = context.cluster
        self._documents = documents
        self._kubernetes = context.cluster_id
        self._enabled = context.settings.peering
        self._secrets = Informer(context.api, "/api/v1/secrets", TokenSecret, labelSelector=f"{plan.TOKEN_LABEL}=true")
        self._in_force: set[str] = set()
        """Peers whose documents have taken effect: peerings that were taken over carry no mark of that."""
        self._queue = context.reconciler.add("peering with", self._sync)
        self._queue.watch(documents, self._document_changed)
        if self._enabled:
            self._queue.watch(self._secrets, self._secret_changed)
            context.reconciler.keep("watching peering tokens", self._secrets.run)
            context.watch_query("/v1/peerings", self._resync, RESYNC_INTERVAL)

    def _is_trusted(self, namespace: str) -> bool:
        """Return whether a namespace may begin a peering, which gives the peer the exported services of all."""
        context = self._context
        return not context.settings.auth_method or namespace in (context.home, ISTIO_ROOT, *list_trusted(context))

    def _all_documents(self) -> Iterator[Resource]:
        for path in _PATHS.values():
            yield from self._documents.of_kind(path)

    # Changes

    def _document_changed(self, before: Resource | None, after: Resource | None) -> None:
        def desired_state(document: Resource | None) -> object:
            """Return everything but the status: reporting a failure must not cut the retry backoff short."""
            return document and (document.spec, msgspec.structs.replace(document.metadata, resource_version=""))

        document = after or before
        if document is not None and document.kind in PEERING_KINDS and desired_state(before) != desired_state(after):
            self._queue.add(document.metadata.name)

    def _secret_changed(self, before: TokenSecret | None, after: TokenSecret | None) -> None:
        secret = after or before
        assert secret is not None
        kubernetes, _, peer = secret.metadata.annotations.get(plan.WRITTEN_FOR, "").partition("/")
        if kubernetes == self._kubernetes:
            self._queue.add(peer)
        for document in self._all_documents():
            if document.metadata.namespace == secret.metadata.namespace:
                self._queue.add(document.metadata.name)

    async def _resync(self, rows: list[dict[str, Any]]) -> None:
        names = {row["Name"] for row in rows if plan.was_created_in(msgspec.convert(row, Peering), self._kubernetes)}
        for name in names.union(document.metadata.name for document in self._all_documents()):
            if not self._queue.error(name):  # A failed attempt changes the peering, too.
                self._queue.add(name)

    # Steps

    async def _sync(self, peer: str) -> None:
        await self._documents.wait_until_synced()
        named = [document for document in self._all_documents() if document.metadata.name == peer]
        live = [document for document in named if document.metadata.deletion_timestamp is None]
        live.sort(key=lambda document: (document.metadata.creation_timestamp, document.metadata.key))
        untrusted = [item for item in live if self._enabled and not await self._may_peer(item)]
        for document in untrusted:
            await self._report(document, UNTRUSTED, {})
        live = [document for document in live if document not in untrusted]
        if not self._enabled:
            for document in live:
                await self._report(document, DISABLED, {})
        elif not live:
            ended = [item for item in named if self._is_trusted(item.metadata.namespace)]
            await self._end(peer, any("secret" in document.status for document in ended))
            if not untrusted:
                await self._delete_secrets(peer)
        for document in named:
            if document.metadata.deletion_timestamp is not None:
                await self._documents.release(_PATHS[document.kind], document)
        if self._enabled and live:
            first, *others = live
            for document in others:
                await self._report(document, f"{first.kind} {'/'.join(first.metadata.key)} is for this peer", {})
            await self._sync_document(first)

    async def _may_peer(self, document: Resource) -> bool:
        """Return whether a document is in a trusted namespace, or in the one whose document has created its peering."""
        namespace, peer = document.metadata.key
        if self._is_trusted(namespace):
            return True
        peering = await self._peering(peer)
        return peering is not None and peering.meta.get(plan.OWNER) == f"{self._kubernetes}/{namespace}"

    async def _sync_document(self, document: Resource) -> None:
        """Apply a document, and report the result."""
        # The watch may not have our last status yet, and the last step would be repeated.
        current = await self._read(document_path(_PATHS[document.kind], document), Resource)
        if current is None:
            return
        peer = current.metadata.name
        try:
            status = await self._apply(plan.parse_request(current))
        except (PeeringError, ApiError, KubernetesError) as error:
            text = " ".join(dict.fromkeys(map(str.strip, str(error).splitlines()))).strip()  # Deduplicate retries.
            await self._report(current, text, await self._state(peer))
            raise ReconcileError(text) from None
        self._in_force.add(peer)
        await self._report(current, "", status | await self._state(peer))

    async def _apply(self, request: PeeringSpec) -> dict[str, Any]:
        """Take the steps that a document needs; returns fields of its status."""
        (namespace, peer), kubernetes = request.document.metadata.key, self._kubernetes
        secret = await self._read(_secret_path((namespace, request.secret)), TokenSecret)
        mesh = await self._cluster.get("/v1/config/mesh/mesh") or {}
        through_gateways = bool((mesh.get("Peering") or {}).get("PeerThroughMeshGateways"))
        while (
            step := plan.next_step(request, secret, await self._peering(peer), kubernetes, through_gateways)
        ) is Step.DELETE:
            await self._delete_peering(peer)
        body = {"PeerName": peer, "Meta": {plan.OWNER: plan.owner(request, kubernetes)}}
        token = request.token_in(secret)
        if step is Step.GENERATE:
            plan.check_mesh_applied(self._documents.of_kind(_MESHES), through_gateways)
            token = (await self._cluster.call("POST", "/v1/peering/token", body=body))["PeeringToken"]
            log.info("generated a peering token: peer=%s", peer)
        elif step is Step.ESTABLISH:
            await self._cluster.call("POST", "/v1/peering/establish", body={**body, "PeeringToken": token})
            log.info("established a peering: peer=%s", peer)
        if request.accepts and (
            step is Step.GENERATE or secret is None or plan.WRITTEN_FOR not in secret.metadata.annotations
        ):
            path = _secret_path((namespace, request.secret))
            await self._api.apply(path, plan.compose_secret(request, token, kubernetes))
        await self._delete_secrets(peer, but=(namespace, request.secret))
        status = plan.compose_status(request, secret, through_gateways)
        return status if step is Step.NOTHING else {**status, "lastSyncedTime": timestamp()}

    async def _end(self, peer: str, was_in_force: bool) -> None:
        """Delete the peering of a document that is gone."""
        peering = await self._peering(peer)
        if peering is not None and (
            was_in_force or peer in self._in_force or plan.was_created_in(peering, self._kubernetes)
        ):
            await self._delete_peering(peer)
        self._in_force.discard(peer)

    async def _delete_peering(self, peer: str) -> None:
        await self._cluster.call("DELETE", join_path("/v1/peering", peer))
        log.info("deleted a peering: peer=%s", peer)

    async def _delete_secrets(self, peer: str, but: Key | None = None) -> None:
        ours = plan.written_for(self._kubernetes, peer)
        for secret in self._secrets:
            if secret.metadata.annotations.get(plan.WRITTEN_FOR) == ours and secret.metadata.key != but:
                await self._api.delete(_secret_path(secret.metadata.key))

    async def _peering(self, peer: str) -> Peering | None:
        row = await self._cluster.get(join_path("/v1/peering", peer))
        return None if row is None else msgspec.convert(row, Peering)

    async def _state(self, peer: str) -> dict[str, Any]:
        """Return the status field with the peering's state; empty while the servers cannot provide it."""
        try:
            peering = await self._peering(peer)
        except ApiError:
            return {}
        return {"state": None if peering is None else peering.state}

    async def _read(self, path: str, kind: type[T]) -> T | None:
        try:
            return msgspec.json.decode(await self._api.call("GET", path), type=kind)
        except KubernetesError as error:
            if error.status != 404:
                raise
            return None

    async def _report(self, document: Resource, problem: str, fields: dict[str, Any]) -> None:
        changed = {name: value for name, value in fields.items() if document.status.get(name) != value}
        if status := {**(synced_status(document, bool(problem), problem) or {}), **changed}:
            await self._documents.update_status(_PATHS[document.kind], document, status)


def _secret_path(key: Key) -> str:
    return f"/api/v1/namespaces/{key[0]}/secrets/{key[1]}"
