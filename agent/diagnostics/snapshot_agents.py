"""The state of snapshot agents, as their checks in the catalog and their lock show it. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from model.go.durations import SECOND
from model.kinds import PASSING, SERF_HEALTH
from model.structs.catalog import CheckServiceNode

DEFAULT_SERVICE = "consul-snapshot"
DEFAULT_LOCK_KEY = "consul-snapshot/lock"
INTERVAL_FIELD = "interval"
"""In the lock's value, whose other fields are the stores."""
GRACE_PERIOD = 300.0
"""Seconds beyond two intervals after which the last snapshot is too old."""
MAX_OUTPUT = 500
"""Maximum characters of a check's output to show."""
ALIVE_CHECK = "Consul Snapshot Agent Alive"
SAVING_CHECK = "Consul Snapshot Agent Saving Snapshots"
"""The names of the checks; only an agent that has held the lock has the second one."""


class SnapshotAgent(NamedTuple):
    """A snapshot agent. `is_saving` is None for one that waits for the lock; else `output` has the last result.

    Any service can register checks with these names, so only an agent that `is_expected` counts as a fault.
    """

    service: str
    node: str
    is_alive: bool
    is_saving: bool | None = None
    output: str = ""
    is_expected: bool = True


class BackupAge(NamedTuple):
    """The seconds since the last scheduled snapshot, in the store where that is longest, and between two of them."""

    seconds: float
    interval: float

    @property
    def is_overdue(self) -> bool:
        return self.seconds > 2 * self.interval + GRACE_PERIOD


def read_age(lock_value: bytes, now: float) -> BackupAge | None:
    """Return the age of the snapshots from the value of their lock; None if no store has one, or it does not say."""
    try:
        stores = msgspec.json.decode(lock_value, type=dict[str, int])
        interval = stores.pop(INTERVAL_FIELD) / SECOND
        return BackupAge(max(0.0, now - min(filter(None, stores.values())) / SECOND), interval)
    except (msgspec.MsgspecError, KeyError, ValueError, OverflowError):
        return None


def read_snapshot_agents(instances: Iterable[CheckServiceNode]) -> list[SnapshotAgent]:
    """Return the snapshot agents among instances of services."""
    agents = []
    for instance in instances:
        checks = {check.name: check for check in instance.checks or ()}
        if ALIVE_CHECK not in checks:
            continue
        alive, saving = checks[ALIVE_CHECK], checks.get(SAVING_CHECK)
        # The checks of a failed node keep their last status.
        has_failed = any(check.check_id == SERF_HEALTH and check.status != PASSING for check in checks.values())
        agent = SnapshotAgent(alive.service_name, alive.node, alive.status == PASSING and not has_failed)
        if saving is not None:
            agent = agent._replace(is_saving=saving.status == PASSING, output=saving.output[:MAX_OUTPUT])
        agents.append(agent)
    return agents
