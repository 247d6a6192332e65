"""The state of a host whose agent is stopped while its proxies keep running, as in a restart.

The agent marks its node with a critical check before it leaves, so that callers go elsewhere first. The leader keeps
such a node in the catalog for `GRACE_PERIOD`, and callers without another instance keep using that node's instances.

An agent that stops without leaving wants its services to stay, so its check passes. Its grace period begins when the
gossip pool declares it failed.
"""

from collections.abc import Sequence

import msgspec

from model.kinds import CRITICAL, PASSING, SERF_HEALTH
from model.structs.catalog import CheckServiceNode, HealthCheck

CHECK_ID = "_agent_stopping"
STOPPED_OUTPUT = "Agent has left, its proxies may still run"
"""The output of the leader's check of the node during the grace period. Agents of all releases compare it."""
GRACE_PERIOD = 30.0
"""Seconds for which the node is kept. This is short, since its proxies receive no new intentions meanwhile."""


def stopping_check(node: str, is_leaving: bool = True) -> HealthCheck:
    """Return the check by which an agent announces that it is stopping."""
    if is_leaving:
        status, output = CRITICAL, "Callers use the proxies of this node only if there are no others"
    else:
        status, output = PASSING, "The proxies of this node keep running"
    return HealthCheck(node=node, check_id=CHECK_ID, name="Agent is stopping", status=status, output=output)


def is_stopping(check: HealthCheck) -> bool:
    """Return whether a check only reports that the agent is stopping or has stopped."""
    return check.check_id == CHECK_ID or (check.check_id == SERF_HEALTH and check.output == STOPPED_OUTPUT)


def ignore_stopping(rows: Sequence[CheckServiceNode]) -> Sequence[CheckServiceNode]:
    """Return instances with the health that they had before their agents stopped."""
    return [
        msgspec.structs.replace(row, checks=[check for check in row.checks or () if not is_stopping(check)])
        if any(map(is_stopping, row.checks or ()))
        else row
        for row in rows
    ]
