"""Proxies of nodes without an agent: what is followed for them, and for how long."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from agent.proxies.catalog_proxies import CatalogProxies
from agent.proxies.pod_members import GRACE_PERIOD, PodMembers
from mesh.services.labels import MAIN_SERVICE, POD_UID, pod_key
from model.acl.authorizer import ALLOW_ALL, Authorizer
from model.codec.wire import Wire
from model.scoped_ids import ScopedID
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef
from model.structs.catalog_rpc import IndexedNodeServiceList, NodeServiceList

WEB = ScopedID("web-proxy", "")


async def allow_all(token: str) -> Authorizer:
    return ALLOW_ALL


class Catalog:
    """Has one proxy on the node `worker`. Blocking queries never return."""

    def __init__(self) -> None:
        self.waiting: set[str] = set()

    async def call(self, method: str, args: Wire) -> Any:
        question: Any = args
        if question.min_query_index:
            self.waiting.add(question.node)
            try:
                await asyncio.Event().wait()
            finally:
                self.waiting.remove(question.node)
        proxies = [NodeService(id="web-proxy", kind="connect-proxy")] if question.node == "worker" else []
        return IndexedNodeServiceList(index=7, node_services=NodeServiceList(services=proxies))


@pytest.mark.parametrize(("node", "followed_on"), [("worker", True), ("made-up", False)])
async def test_a_node_stays_watched_only_for_proxies_in_the_catalog(node: str, followed_on: bool) -> None:
    catalog = Catalog()
    proxies = CatalogProxies(catalog, "dc1", lambda key: None, allow_all)
    async with asyncio.timeout(60):
        with proxies.track(node, WEB, "", ALLOW_ALL) as key:
            while node not in catalog.waiting:
                await asyncio.sleep(0.01)
        assert (key in proxies.services) is followed_on
        while not followed_on and catalog.waiting:
            await asyncio.sleep(0.01)
    assert (node in catalog.waiting) is followed_on
    proxies.close()


async def test_the_token_of_a_logged_out_dataplane_is_no_longer_used() -> None:
    catalog = Catalog()
    forgotten: list[str] = []
    proxies = CatalogProxies(catalog, "dc1", forgotten.append, allow_all)
    gone = {"first"}

    async def is_gone(token: str) -> bool:
        return token in gone

    async with asyncio.timeout(60):
        with (
            proxies.track("worker", WEB, "first", ALLOW_ALL) as first,
            proxies.track("worker", WEB, "second", ALLOW_ALL) as key,
        ):
            while key not in proxies.services:
                await asyncio.sleep(0.01)
            await proxies.forget_logged_out(is_gone)
            assert proxies.find_token(first) == "first"  # Its Envoy is still there, and ends for another reason.
        forgotten.clear()
        await proxies.forget_logged_out(is_gone)
    assert forgotten == [first]
    assert first not in proxies.services
    assert key in proxies.services
    proxies.close()


def sidecar(name: str, namespace: str = "", is_main: bool = False, uid: str = "u1", port: int = 20000) -> NodeService:
    return NodeService(
        id=f"{name}-proxy",
        kind="connect-proxy",
        namespace=namespace,
        port=port,
        meta={POD_UID: uid, MAIN_SERVICE: str(is_main).lower()},
        proxy=ConnectProxyConfig(destination_service_name=name),
    )


def writing(*names: str) -> Any:
    """The permissions of a token that may write these services, given as `NAME` or `NAMESPACE/NAME`."""

    def within(namespace: str) -> Any:
        return SimpleNamespace(allowed=lambda kind, access, name: str(ScopedID(name, namespace)) in names)

    return SimpleNamespace(within=within)


def served(members: PodMembers) -> list[str]:
    """The IDs of a Pod's proxies, the main one first."""
    return [proxy.id for proxy in (members.services.main, *members.services.further)] if members.services else []


def test_the_main_service_changes_only_when_the_mark_has_moved() -> None:
    members = PodMembers(WEB)
    for web, api, main in ((False, False, "web"), (True, True, "web"), (False, True, "api"), (False, False, "api")):
        members.update([sidecar("api", is_main=api), sidecar("web", is_main=web)], ALLOW_ALL, 0)
        assert served(members)[0] == f"{main}-proxy"


def test_a_removed_registration_is_served_until_its_callers_know() -> None:
    members = PodMembers(WEB)
    members.update([sidecar("web")], writing("web"), 0)
    members.update([], writing(), 1)
    assert (served(members), members.granted) == ([], {ServiceRef("web")})
    members.update([sidecar("api")], writing("api"), 2)
    assert (served(members), members.next_expiry) == (["api-proxy", "web-proxy"], 1 + GRACE_PERIOD)
    members.update([sidecar("api")], writing("api"), 1 + GRACE_PERIOD)
    assert (served(members), members.next_expiry) == (["api-proxy"], None)
    members.update([sidecar("api")], writing(), 20)
    assert (served(members), members.granted) == ([], set())


@pytest.mark.parametrize("pod", [pod_key("u1", 20000), ""], ids=["named", "of an earlier release"])
async def test_a_pod_gets_its_own_writable_registrations_of_all_namespaces(pod: str) -> None:
    others = [sidecar("bank", "team", is_main=True), sidecar("api", uid="u2"), sidecar("admin", port=20001)]
    services = [sidecar("web", "prod"), sidecar("canary", "prod"), *others]
    current = writing("prod/web", "prod/canary", "api", "admin")

    async def call(method: str, args: Any) -> Any:
        if args.min_query_index:
            await asyncio.Event().wait()
        listed = [service for service in services if args.namespace in (service.namespace, "*")]
        return IndexedNodeServiceList(index=7, node_services=NodeServiceList(services=listed))

    async def resolve(token: str) -> Any:
        return current

    changed, switch = asyncio.Event(), [False]
    caller: Any = SimpleNamespace(call=call)
    proxies = CatalogProxies(caller, "dc1", lambda key: changed.set(), resolve, lambda: switch[0])
    async with asyncio.timeout(60):
        with proxies.track("worker", WEB, "token", writing("prod/web"), pod) as key:
            switch[0] = True
            await changed.wait()
            found = proxies.find_pod(key)
    proxies.close()
    assert found is not None and {proxy.id for proxy in (found.main, *found.further)} == {"web-proxy", "canary-proxy"}
