"""Peerings of real servers follow documents, also across a controller's absence."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any, cast

import msgspec
import pytest

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import Agents, ApiConfig, parse_address
from kubernetes_controller.client.api import KubernetesApi, KubernetesError, WatchEvent
from kubernetes_controller.client.objects import Metadata, Namespace
from kubernetes_controller.documents.definitions import ACCEPTOR, Definition, DefinitionSpec, KindNames, Version
from kubernetes_controller.documents.owners import TRUSTED
from kubernetes_controller.documents.watches import FINALIZER, Documents
from kubernetes_controller.peering.sync import PeeringSync
from mesh.documents.consul import GROUP
from tests.kubernetes_controller.harness import (
    create_context,
    running,
)
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.waiting import until_async


class ApiServer:
    """Objects by their paths, with watches."""

    def __init__(self) -> None:
        spec = DefinitionSpec(GROUP, KindNames(ACCEPTOR, "peeringacceptors"), [Version("v1alpha1")])
        self.objects: dict[str, Any] = {
            "/customresourcedefinitions/a": msgspec.to_builtins(Definition(Metadata(), spec))
        }
        self._watches: list[asyncio.Queue[tuple[str, str, Any]]] = []
        self._version = 0

    def accept(self, peer: str, namespace: str = "shop", **about: Any) -> str:
        """Create an acceptor; returns its path."""
        path = f"/apis/{GROUP}/v1alpha1/namespaces/{namespace}/peeringacceptors/{peer}"
        spec = {"peer": {"secret": {"name": peer, "key": "data", "backend": "kubernetes"}}}
        metadata = {"name": peer, "namespace": namespace, "creationTimestamp": f"{self._version:04}", **about}
        self._store(path, {"kind": ACCEPTOR, "metadata": metadata, "spec": spec, "status": {}})
        return path

    def condition(self, path: str) -> dict[str, str]:
        return dict(self.objects[path]["status"].get("conditions", [{}])[0])

    def _store(self, path: str, value: Any) -> None:
        self._version += 1
        value["metadata"]["resourceVersion"] = str(self._version)
        self.objects[path] = value
        for queue in self._watches:
            queue.put_nowait(("MODIFIED", path, msgspec.to_builtins(value)))

    async def call(self, method: str, path: str) -> bytes:
        if path not in self.objects:
            raise KubernetesError(404, "NotFound", "there is none")
        return msgspec.json.encode(self.objects[path])

    async def apply(self, path: str, body: Any) -> None:
        self._store(path, body)

    async def merge(self, path: str, body: Any) -> None:
        path = path.removesuffix("/status")
        present = self.objects[path]
        self._store(path, present | {part: present[part] | fields for part, fields in body.items()})

    async def delete(self, path: str) -> None:
        if (value := self.objects.pop(path, None)) is not None:
            for queue in self._watches:
                queue.put_nowait(("DELETED", path, msgspec.to_builtins(value)))

    async def watch(self, path: str, kind: type[Any], **options: str) -> AsyncIterator[WatchEvent[Any]]:
        queue = asyncio.Queue[tuple[str, str, Any]]()
        self._watches.append(queue)
        yield WatchEvent("LISTING", None)
        for where, value in list(self.objects.items()):
            if where.split("/")[-2] == path.split("/")[-1]:
                yield WatchEvent("ADDED", msgspec.convert(msgspec.to_builtins(value), kind))
        yield WatchEvent("SYNCED", None)
        while True:
            change, where, value = await queue.get()
            if where.split("/")[-2] == path.split("/")[-1]:
                yield WatchEvent(change, msgspec.convert(value, kind))


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent"), ports={"grpc_tls": free_ports(1)[0]}) as started:
        started.until(lambda: started.json("GET", "/v1/connect/ca/roots")["Roots"])
        yield started


@contextlib.asynccontextmanager
async def controller(server: ApiServer, agent: Agent, enabled: bool = True, untrusted: str = "") -> AsyncIterator[None]:
    api, cluster = (
        cast(KubernetesApi, server),
        AsyncApiClient(ApiConfig(Agents([parse_address(f"http://127.0.0.1:{agent.ports['http']}")]))),
    )
    context, documents = create_context(api, cluster, method="k", peering=enabled), Documents(api)
    trusted = ",".join({"shop", "team", "a", "z"} - {untrusted})
    context.informers.namespaces._store(("", "lictor"), Namespace(Metadata("lictor", annotations={TRUSTED: trusted})))
    context.reconciler.keep("watching documents", documents.run)
    PeeringSync(context, documents)
    try:
        async with running(context.reconciler):
            yield
    finally:
        await cluster.close()


def has_peer(agent: Agent, peer: str) -> bool:
    return agent.request("GET", f"/v1/peering/{peer}")[0] == 200


def secret_of(peer: str, namespace: str = "shop") -> str:
    return f"/api/v1/namespaces/{namespace}/secrets/{peer}"


async def test_a_new_controller_ends_what_was_deleted_meanwhile_and_nothing_else(agent: Agent) -> None:
    server = ApiServer()
    agent.json("POST", "/v1/peering/token", {"PeerName": "by-hand"})
    stays, goes, refused = map(server.accept, ("stays", "goes", "by-hand"))
    async with controller(server, agent):
        await until_async(lambda: all(map(server.condition, (stays, goes, refused))))
    assert [server.condition(path)["status"] for path in (stays, goes, refused)] == ["True", "True", "False"]
    token = server.objects[secret_of("stays")]
    server.objects[stays]["status"] = {}
    await server.delete(goes)
    await server.delete(refused)
    async with controller(server, agent):
        await until_async(lambda: not has_peer(agent, "goes") and secret_of("goes") not in server.objects)
        await until_async(lambda: server.condition(stays))
    assert has_peer(agent, "stays") and has_peer(agent, "by-hand") and server.objects[secret_of("stays")] is token


@pytest.mark.parametrize("is_refused", [False, True])
async def test_no_token_is_generated_before_the_mesh_document_takes_effect(agent: Agent, is_refused: bool) -> None:
    server, peer = ApiServer(), f"early-{is_refused:d}"
    definition = Definition(
        Metadata("meshes"), DefinitionSpec(GROUP, KindNames("Mesh", "meshes"), [Version("v1alpha1")])
    )
    await server.apply("/customresourcedefinitions/meshes", msgspec.to_builtins(definition))
    mesh, path = f"/apis/{GROUP}/v1alpha1/namespaces/lictor/meshes/mesh", server.accept(peer)
    spec, metadata = {"peering": {"peerThroughMeshGateways": True}}, {"name": "mesh", "namespace": "lictor"}
    await server.apply(mesh, {"kind": "Mesh", "metadata": metadata, "spec": spec, "status": {}})
    gateway = {"Kind": "mesh-gateway", "Service": "gateway", "Port": 8443}
    agent.json("PUT", "/v1/catalog/register", {"Node": "edge", "Address": "127.0.0.9", "Service": gateway})
    async with controller(server, agent), contextlib.AsyncExitStack() as stack:
        await until_async(lambda: server.condition(path))
        assert server.condition(path)["message"] == "waiting for the Mesh lictor/mesh to take effect"
        assert secret_of(peer) not in server.objects
        if is_refused:
            await server.merge(mesh, {"status": {"conditions": [{"type": "Synced", "status": "False"}]}})
        else:
            agent.json("PUT", "/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})
            stack.callback(agent.json, "DELETE", "/v1/config/mesh/mesh")
        await until_async(lambda: server.condition(path)["status"] == "True")
        assert (b"127.0.0.9:8443" in base64.b64decode(server.objects[secret_of(peer)]["data"]["data"])) != is_refused


async def test_the_oldest_document_for_a_peer_wins(agent: Agent) -> None:
    server = ApiServer()
    first, second = server.accept("twice", "z"), server.accept("twice", "a")
    async with controller(server, agent):
        await until_async(lambda: server.condition(first) and server.condition(second))
        assert server.condition(second)["message"] == "PeeringAcceptor z/twice is for this peer"
        earlier = agent.json("GET", "/v1/peering/twice")["ID"]
        await server.delete(first)
        await until_async(lambda: server.condition(second)["status"] == "True")
        assert agent.json("GET", "/v1/peering/twice")["ID"] != earlier
        assert secret_of("twice", "a") in server.objects and secret_of("twice", "z") not in server.objects


async def test_a_peering_of_consul_k8s_is_kept_and_ends_with_its_document(agent: Agent) -> None:
    server = ApiServer()
    token = agent.json("POST", "/v1/peering/token", {"PeerName": "former"})["PeeringToken"].encode()
    metadata = {"name": "former", "namespace": "shop", "labels": {f"{GROUP}/peering-token": "true"}}
    await server.apply(secret_of("former"), {"metadata": metadata, "data": {"data": token}})
    path = server.accept("former", finalizers=[FINALIZER])
    async with controller(server, agent):
        await until_async(lambda: server.condition(path))
        assert server.objects[secret_of("former")]["data"] == {"data": token}
        await server.merge(path, {"metadata": {"deletionTimestamp": "now"}})
        await until_async(lambda: not server.objects[path]["metadata"]["finalizers"])
        assert not has_peer(agent, "former") and secret_of("former") not in server.objects


async def test_documents_report_that_peering_is_disabled(agent: Agent) -> None:
    server = ApiServer()
    path = server.accept("early")
    async with controller(server, agent, enabled=False):
        await until_async(lambda: server.condition(path))
    assert "add -peering" in server.condition(path)["message"] and not has_peer(agent, "early")


async def test_an_untrusted_namespace_keeps_its_peering_but_gets_no_other(agent: Agent) -> None:
    server = ApiServer()
    earlier = server.accept("earlier", "team")
    async with controller(server, agent):
        await until_async(lambda: server.condition(earlier))
    server.objects[earlier]["status"] = {}
    later = server.accept("later", "team")
    async with controller(server, agent, untrusted="team"):
        await until_async(lambda: server.condition(earlier) and server.condition(later))
    assert "lictor.io/trusted-namespaces" in server.condition(later)["message"]
    assert server.condition(earlier)["status"] == "True"
    assert (has_peer(agent, "earlier"), has_peer(agent, "later")) == (True, False)
