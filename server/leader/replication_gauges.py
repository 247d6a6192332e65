"""The gauges of the replication from the primary datacenter."""

from model.metrics import METRICS, Metrics
from rpc.long_poll import LongPoll


async def run_replication(name: str, long_poll: LongPoll[int]) -> None:
    """Run a long poll whose result is the replicated index, and report it as `leader.replication.NAME` meanwhile."""

    def update_gauges(metrics: Metrics) -> None:
        if long_poll.version or long_poll.error is not None:
            metrics.set_gauge(f"leader.replication.{name}.status", float(long_poll.error is None))
            metrics.set_gauge(f"leader.replication.{name}.index", float(long_poll.answer or 0))

    unsubscribe = METRICS.on_roll(update_gauges)
    try:
        await long_poll.run()
    finally:
        unsubscribe()
