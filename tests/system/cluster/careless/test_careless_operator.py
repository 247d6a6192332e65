"""No step of the manual costs an acknowledged write or opens a denial, and `check`'s advice leads back to health.

LICTOR_OPERATOR_MINUTES and LICTOR_OPERATOR_SEED make a longer run, or another; LICTOR_OPERATOR_STEPS names procedures.
"""

import os
import sys
import time
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.tools import need_program
from tests.system.cluster.careless.cluster import Cluster
from tests.system.cluster.careless.procedures import NEED_ALL_SERVERS, PROCEDURES, upgrade

MINUTES = float(os.environ.get("LICTOR_OPERATOR_MINUTES", "0"))
SEED = int(os.environ.get("LICTOR_OPERATOR_SEED", "1"))
NAMES = os.environ.get("LICTOR_OPERATOR_STEPS", "").split(",")
SHORT_RUN = 4
"""The procedures of a run without minutes."""


def draw_procedures(random):
    """Yield each once before any is repeated."""
    chosen = [procedure for procedure in PROCEDURES if procedure.__name__ in NAMES] or PROCEDURES
    while True:
        yield from random.sample(chosen, len(chosen))


# Each step has a deadline of its own. On a crowded machine each of some thirty restarts can take a minute.
@pytest.mark.timeout(MINUTES * 60 + 2700)
def test_a_careless_operator_loses_nothing(tmp_path):
    need_program("curl"), need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        started, cluster = time.monotonic(), Cluster(network, tmp_path, SEED)
        network.undo.callback(cluster.print_problems)
        upgrade(cluster)
        cluster.verify()
        for count, procedure in enumerate(draw_procedures(cluster.random)):
            if time.monotonic() > started + MINUTES * 60 and (MINUTES or count == SHORT_RUN):
                break
            servers = [] if procedure in NEED_ALL_SERVERS else [cluster.pick_server()]
            cluster.asleep = asleep = cluster.random.choice([None, cluster.idle, cluster.outside, *servers])
            if asleep is not None:
                asleep.power_off()
            cluster.traffic.step = f"{count + 1}. {procedure.__name__}, without {asleep.name if asleep else 'nobody'}"
            print(f"{time.monotonic() - started:5.0f} s  {cluster.traffic.step}", flush=True)
            procedure(cluster)
            cluster.verify()
        traffic = cluster.traffic
        print(
            f"seed {SEED}: {count} procedures; {len(traffic.acknowledged)} writes, of which {len(traffic.list_owed())} "
            f"had to stay; {traffic.calls} calls, and {traffic.failed_calls} that failed"
        )
