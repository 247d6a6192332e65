"""A secondary datacenter that replicates configuration entries."""

from __future__ import annotations

from typing import Any

from model.errors import classify
from server.leader.configuration_replication import ConfigurationReplication
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer


class Secondary(FakeServer):
    """A server of dc2 whose calls to dc1 are answered by the primary server."""

    def __init__(self, primary: FakeServer) -> None:
        super().__init__()
        self.datacenter = "dc2"
        self.elsewhere = {"dc1": ["10.0.0.1:8300"]}
        self.forward_to = primary

    async def call(self, method: str, args: Any = None, **fields: Any) -> Any:
        return await (dispatch(self, method, args) if args is not None else super().call(method, **fields))

    async def copy(self) -> None:
        long_poll = ConfigurationReplication(self).long_poll()
        long_poll.start()
        copied = await long_poll.wait(0, 60)
        long_poll.close()
        if not copied:
            raise classify(str(long_poll.error))

    def said(self) -> list[Any]:
        return [(row.hash, type(row)) for row in self.store.config_entries.rows]
