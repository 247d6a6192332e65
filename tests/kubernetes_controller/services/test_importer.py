"""Imported Services have an owner, so that none outlives an uninstall."""

import asyncio
import contextlib

import msgspec
import pytest

from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.objects import Service
from kubernetes_controller.ownership import ClusterRoleOwner
from kubernetes_controller.services.importer import ServiceImporter
from tests.kubernetes_controller.harness import create_context, running
from tests.support.waiting import until_async

ALIAS = {"namespace": "shop", "labels": {"consul": "true"}}


class Cluster:
    """The API server and the catalog. `role` is the UID of the ClusterRole, or the status with which a read fails."""

    def __init__(self):
        self.role, self.indexes = "role-1", []
        self.catalogs, self.created, self.adopted = asyncio.Queue(), asyncio.Queue(), {}
        self.context = create_context(self, self, show_in="shop")
        self.services = self.context.informers.services
        ServiceImporter(self.context, ClusterRoleOwner(self, "ours"))

    async def blocking_get(self, path, index, wait, **options):
        self.indexes.append(index)
        return await self.catalogs.get(), index + 1

    async def get(self, path):
        assert path == "/apis/rbac.authorization.k8s.io/v1/clusterroles/ours"
        if isinstance(self.role, int):
            raise KubernetesError(self.role, "", "no role")
        return {"metadata": {"uid": self.role}}

    async def create(self, path, body):
        self.created.put_nowait(body)

    async def merge(self, path, body):
        self.adopted[path.partition("/namespaces/")[2]] = list_owners(body)

    def store_service(self, metadata):
        service = msgspec.convert({"metadata": metadata}, Service)
        self.services._store(service.metadata.key, service)

    async def import_service(self):
        """Return the owners with which the alias of a new service is created."""
        self.catalogs.put_nowait({"db": []})
        return list_owners(await asyncio.wait_for(self.created.get(), 60))


def list_owners(body):
    return [(owner["kind"], owner["uid"]) for owner in body["metadata"]["ownerReferences"]]


@pytest.fixture
async def start():
    async with contextlib.AsyncExitStack() as stack:
        yield lambda cluster: stack.enter_async_context(running(cluster.context.reconciler))


@pytest.mark.parametrize(
    ("role", "uid"), [("role-1", "role-1"), ("role-2", "role-2"), (403, "role-1"), (404, "role-1")]
)
async def test_an_alias_is_created_with_the_owner_that_was_last_seen(start, role, uid):
    cluster = Cluster()
    await start(cluster)
    await until_async(lambda: len(cluster.adopted) == 2)
    cluster.role = role
    assert await cluster.import_service() == [("ClusterRole", uid)]


async def test_services_are_imported_without_the_permission_to_read_the_role(start):
    cluster = Cluster()
    cluster.role = 403
    await start(cluster)
    assert await cluster.import_service() == []
    assert not cluster.adopted


async def test_only_the_role_its_binding_and_aliases_without_an_owner_are_adopted(start):
    cluster = Cluster()
    for metadata in (
        {**ALIAS, "name": "unrelated", "labels": {}},
        {**ALIAS, "name": "elsewhere", "namespace": "lab"},
        {**ALIAS, "name": "owned", "ownerReferences": [{"kind": "Other"}]},
        {**ALIAS, "name": "orphan"},
    ):
        cluster.store_service(metadata)
    await start(cluster)
    await until_async(lambda: len(cluster.adopted) >= 3)
    paths = ("shop/roles/lictor-services", "shop/rolebindings/lictor-services", "shop/services/orphan")
    assert cluster.adopted == {path: [("ClusterRole", "role-1")] for path in paths}


async def test_a_service_that_replaces_a_queued_alias_is_not_adopted(start):
    """An uninstall would delete it."""
    cluster = Cluster()
    await start(cluster)
    await until_async(lambda: len(cluster.adopted) == 2)
    cluster.store_service({**ALIAS, "name": "db"})
    cluster.store_service({**ALIAS, "name": "db", "labels": {}, "resourceVersion": "2"})
    cluster.store_service({**ALIAS, "name": "later"})
    await until_async(lambda: "shop/services/later" in cluster.adopted)
    assert "shop/services/db" not in cluster.adopted


async def test_the_attempt_after_a_failure_does_not_wait_for_a_change_of_the_catalog(start):
    cluster = Cluster()
    await start(cluster)
    await cluster.import_service()
    cluster.role = 500
    cluster.catalogs.put_nowait({"db": []})
    await until_async(lambda: len(cluster.indexes) == 3)
    assert cluster.indexes == [0, 1, 0]
