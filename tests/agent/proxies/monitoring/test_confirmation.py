import asyncio
import contextlib
from types import SimpleNamespace

from agent.proxies.monitoring.confirmation import IndexConfirmer
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService
from model.structs.proxy_status import WantedIndex
from tests.support.waiting import until_async


class Query:
    error = None

    def __init__(self, answers=True):
        self.answers, self.repetitions, self.is_confirmed = answers, 0, True

    def confirm(self):
        self.repetitions += 1
        self.is_confirmed = self.answers


class Monitor:
    """The handle of each proxy is the list of its queries."""

    snapshots = SimpleNamespace(list_queries=lambda handles: (query for handle in handles for query in handle))

    def __init__(self, **queries):
        self.records = {}
        for name, handle in queries.items():
            record = ProxyRecord(name, "", Subject(NodeService(service=name)), DataPlane(PlaneKind.ENVOY), 0.0)
            record.key, record.links = ScopedID(name, ""), [SimpleNamespace(handles=[handle])]
            self.records[name] = record

    def list_records(self):
        return list(self.records.values())

    def watch(self, record):
        pass

    def list_confirmed(self):
        return {name for name, record in self.records.items() if record.awaited_index == 7}


@contextlib.asynccontextmanager
async def confirming(monitor):
    confirmer = IndexConfirmer(monitor, list)
    task = asyncio.create_task(confirmer.run())
    confirmer.request([WantedIndex(7)])
    try:
        yield confirmer
    finally:
        task.cancel()


async def test_a_query_without_a_reply_holds_up_only_its_own_proxy_and_is_not_restarted():
    slow = Query(answers=False)
    monitor = Monitor(web=[Query()], db=[Query(), slow])
    async with confirming(monitor) as confirmer:
        await until_async(monitor.list_confirmed)
        assert monitor.list_confirmed() == {"web"}
        slow.is_confirmed = True
        confirmer.request([WantedIndex(7)])
        await until_async(lambda: monitor.list_confirmed() == {"web", "db"})
    assert slow.repetitions == 1


async def test_a_query_that_is_replaced_meanwhile_is_not_awaited_but_its_successor_is():
    queries, successor = [Query(), Query(answers=False)], Query()
    monitor = Monitor(web=queries)
    async with confirming(monitor):
        await until_async(lambda: queries[1].repetitions)
        queries[1] = successor
        await until_async(monitor.list_confirmed)
    assert successor.repetitions == 1
