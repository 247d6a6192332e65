"""Proxies of nodes without an agent: what is followed for them, and for how long."""

import asyncio
from typing import Any

import pytest

from agent.proxies.catalog_proxies import CatalogProxies
from model.codec.wire import Wire
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import IndexedNodeServiceList, NodeServiceList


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
    proxies = CatalogProxies(catalog, "dc1", lambda key: None)
    async with asyncio.timeout(60):
        with proxies.track(node, "web-proxy", "") as key:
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
    proxies = CatalogProxies(catalog, "dc1", forgotten.append)
    gone = {"first"}

    async def is_gone(token: str) -> bool:
        return token in gone

    async with asyncio.timeout(60):
        with (
            proxies.track("worker", "web-proxy", "first") as first,
            proxies.track("worker", "web-proxy", "second") as key,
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
