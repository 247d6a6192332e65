"""Only one of several controllers does the work, even while the API server is down."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from typing import Any, cast

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.leader_election import LEASE_DURATION, LeaderElector


class Hasty(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps ahead whenever it is idle."""

    _skipped = 0.0

    def time(self) -> float:
        """Seconds."""
        return super().time() + self._skipped

    def _run_once(self) -> None:
        if not self._ready and self._scheduled:
            self._skipped += max(0.0, self._scheduled[0].when() - self.time())
        super()._run_once()


class Server:
    """Stores one lease, and may stop responding."""

    def __init__(self) -> None:
        self.silent = False
        self.renewed = 0.0
        self._lease: dict[str, Any] | None = None

    async def get(self, path: str) -> dict[str, Any]:
        """The lease."""
        if self.silent:
            await asyncio.Event().wait()
        if self._lease is None:
            raise KubernetesError(404, "NotFound", "there is none")
        return copy.deepcopy(self._lease)

    async def replace(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Write it."""
        self._lease, self.renewed = body, asyncio.get_running_loop().time()
        return body

    create = replace


def test_a_leader_that_cannot_renew_stops_before_its_lease_expires() -> None:
    ended: list[float] = []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(asyncio.get_running_loop().time())

    async def run() -> None:
        server = Server()
        leading = asyncio.ensure_future(LeaderElector(cast(KubernetesApi, server), "lictor", "one", "a").run(work))
        await asyncio.sleep(5)
        server.silent = True
        await asyncio.sleep(60)
        assert len(ended) == 1 and ended[0] - server.renewed < LEASE_DURATION
        server.silent = False
        leading.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await leading

    with asyncio.Runner(loop_factory=Hasty) as runner:
        runner.run(run())
