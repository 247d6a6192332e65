"""When documents are submitted to the servers, and what happens when the servers do not accept them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any, cast

import msgspec
import pytest

from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesApi, WatchEvent
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Resource, Service, ServiceSpec
from kubernetes_controller.documents import sync
from kubernetes_controller.documents.definitions import Definition, DefinitionSpec, KindNames, Version
from kubernetes_controller.documents.sync import ConfigEntrySync
from kubernetes_controller.documents.watches import CONFIG_MAPS, Documents
from tests.kubernetes_controller import harness

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
POLICIES = "/apis/security.istio.io/%s/authorizationpolicies"


def definition(version: str) -> Definition:
    names = KindNames("AuthorizationPolicy", "authorizationpolicies")
    metadata = Metadata(name="authorizationpolicies.security.istio.io", resource_version=version)
    return Definition(metadata, DefinitionSpec("security.istio.io", names, [Version(version, storage=True)]))


def policy(name: str) -> Resource:
    metadata = Metadata(name=name, namespace="default", resource_version=name)
    return Resource(
        api_version="security.istio.io/v1",
        kind="AuthorizationPolicy",
        metadata=metadata,
        spec={"selector": {"matchLabels": {"app": "web"}}},
    )


class Kubernetes:
    """Delivers the test's events to watches."""

    def __init__(self) -> None:
        self.changes: dict[str, asyncio.Queue[WatchEvent[Any]]] = {}

    def tell(self, path: str, kind: str, value: Any = None) -> None:
        self.changes.setdefault(path, asyncio.Queue()).put_nowait(WatchEvent(kind, value))

    def list(self, path: str, *values: Any) -> None:
        self.tell(path, "LISTING")
        for one in values:
            self.tell(path, "ADDED", one)
        self.tell(path, "SYNCED")

    async def merge(self, path: str, body: Any) -> None:
        """Record a status."""

    async def create(self, path: str, body: Any) -> None:
        """Record an event."""

    async def watch(self, path: str, kind: type[Any], **options: str) -> AsyncIterator[WatchEvent[Any]]:
        queue = self.changes.setdefault(path, asyncio.Queue())
        while True:
            yield await queue.get()


class Servers:
    """Accepts documents, or fails as often as the test specifies."""

    def __init__(self) -> None:
        self.taken: asyncio.Queue[list[str]] = asyncio.Queue()
        self.selected: list[str] = []
        self.failures: list[Any] = []
        self.asked = asyncio.Event()
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    async def get_items(self, path: str, **params: Any) -> Any:
        self.asked.set()
        await self.may_answer.wait()
        return []

    async def put(self, path: str, body: Any, **query: str) -> Any:
        if self.failures:
            failure = self.failures.pop()
            if isinstance(failure, Exception):
                raise failure
            return failure
        documents = msgspec.json.decode(msgspec.json.encode(body))["Documents"]
        self.selected = [
            service
            for one in documents
            for question, answer in one["Names"].items()
            if question.startswith('["selected"')
            for service in answer
        ]
        self.taken.put_nowait([one["Document"]["metadata"]["name"] for one in documents])
        return {"Changes": [], "Problems": []}

    async def next(self) -> list[str]:
        async with asyncio.timeout(60):
            return await self.taken.get()


@contextlib.asynccontextmanager
async def running(kubernetes: Kubernetes, servers: Servers) -> AsyncIterator[Informer[Service]]:
    """The entries' task, with one policy that is known already; gives the Services."""
    api = cast(KubernetesApi, kubernetes)
    kubernetes.list(DEFINITIONS, definition("v1beta1"))
    kubernetes.list(POLICIES % "v1beta1", policy("a"))
    kubernetes.list(CONFIG_MAPS)
    context, documents = harness.create_context(api, servers, EventRecorder(api)), Documents(api)
    harness.create_entry_sync(context, documents)
    context.reconciler.keep("watching documents", documents.run)
    async with harness.running(context.reconciler):
        yield context.informers.services


REFUSAL = {"Written": False, "Problems": [{"Position": -1, "Reason": "the documents contradict one another"}]}


@pytest.mark.parametrize("failure", [ApiError("No cluster leader", 500), REFUSAL])
async def test_a_failed_submission_is_retried(failure: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync, "RESYNC_INTERVAL", 3600.0)
    kubernetes, servers = Kubernetes(), Servers()
    async with running(kubernetes, servers):
        assert await servers.next() == ["a"]
        servers.failures.append(failure)
        kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy("b"))
        assert await servers.next() == ["a", "b"]


async def test_no_document_counts_as_deleted_while_its_kind_changes_version() -> None:
    kubernetes, servers = Kubernetes(), Servers()
    async with running(kubernetes, servers):
        assert await servers.next() == ["a"]
        servers.asked.clear()
        servers.may_answer.clear()
        kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy("b"))
        async with asyncio.timeout(60):
            await servers.asked.wait()
        kubernetes.tell(DEFINITIONS, "MODIFIED", definition("v1"))
        async with asyncio.timeout(60):
            while POLICIES % "v1" not in kubernetes.changes:
                await asyncio.sleep(0.01)
        servers.may_answer.set()
        await asyncio.sleep(0.1)
        kubernetes.list(POLICIES % "v1", policy("a"), policy("b"))
        assert await servers.next() == ["a", "b"]


async def test_kinds_without_effect_are_reported_and_block_nothing() -> None:
    """Such as EnvoyFilter, which a controller may have no right to read, after an upgrade without its manifests."""
    kubernetes, servers = Kubernetes(), Servers()
    names = DefinitionSpec(
        "networking.istio.io", KindNames("EnvoyFilter", "envoyfilters"), [Version("v1", storage=True)]
    )
    async with running(kubernetes, servers):
        assert await servers.next() == ["a"]
        kubernetes.tell(DEFINITIONS, "ADDED", Definition(Metadata(name="envoyfilters", resource_version="1"), names))
        kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy("b"))
        assert await servers.next() == ["a", "b"]
        logs = Resource(Metadata("logs", "default", resource_version="1"), "EnvoyFilter", "networking.istio.io/v1")
        kubernetes.tell("/apis/networking.istio.io/v1/envoyfilters", "ADDED", logs)
        assert sorted(await servers.next()) == ["a", "b", "logs"]


async def test_a_policy_stays_while_its_service_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    kubernetes, servers = Kubernetes(), Servers()
    web = Service(Metadata("web", "default", resource_version="1"), ServiceSpec(selector={"app": "web"}))
    async with running(kubernetes, servers) as services:
        services._store(web.metadata.key, web)
        assert await servers.next() == ["a"]
        assert servers.selected == ["web"]
        services._store(web.metadata.key, None)
        kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy("b"))
        assert await servers.next() == ["a", "b"]
        assert servers.selected == ["web", "web"]
        monkeypatch.setattr(sync, "DELETED_GRACE_PERIOD", 0.0)
        kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy("c"))
        assert await servers.next() == ["a", "b", "c"]
        assert servers.selected == []


async def test_addresses_are_assigned_once_and_released() -> None:
    sent = []

    class Assigning:
        async def put(self, path: str, body: Any, **params: Any) -> Any:
            sent.append(body["ManualVIPs"])
            return {"Found": True}

    entries = harness.create_entry_sync(harness.create_context(cluster=Assigning()), Documents(None))
    for addresses in ({"web": "10.96.0.9"}, {"web": "10.96.0.9"}, {"web": "10.96.0.8"}, {}, {}):
        await entries._assign_addresses(addresses)
    assert sent == [["10.96.0.9"], ["10.96.0.8"], []]


@pytest.mark.parametrize("is_refused", [False, True])
def test_documents_are_translated_after_a_change_and_each_minute(
    is_refused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entries are read more often only while a document is refused."""
    translations: list[int] = []
    reads: list[int] = []

    async def read_entries(self: ConfigEntrySync) -> dict[Any, Any]:
        reads.append(int(asyncio.get_running_loop().time()))
        return {}

    async def apply(self: ConfigEntrySync, *args: Any) -> bool:
        translations.append(int(asyncio.get_running_loop().time()))
        return not is_refused

    monkeypatch.setattr(ConfigEntrySync, "_read_entries", read_entries)
    monkeypatch.setattr(ConfigEntrySync, "_apply", apply)
    monkeypatch.setattr(asyncio, "to_thread", lambda work, *args: asyncio.sleep(0, work(*args)))

    async def story() -> None:
        async with running(kubernetes := Kubernetes(), Servers()):
            await asyncio.sleep(10)
            for name in "bcd":
                kubernetes.tell(POLICIES % "v1beta1", "ADDED", policy(name))
            await asyncio.sleep(70)

    harness.run_in_virtual_time(story())
    assert translations == [0, 10, 71 if is_refused else 70]
    assert reads[:3] == ([0, 3, 6] if is_refused else [0, 10, 70])
