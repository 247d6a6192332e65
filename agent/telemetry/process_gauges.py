"""Gauges of the agent's process: memory, tasks, garbage collections."""

import gc
import logging
import os
from pathlib import Path

from eventloop.tasks import count_tasks
from model.metrics import Metrics

log = logging.getLogger("lictor.agent")

_PAGE_SIZE = os.sysconf("SC_PAGE_SIZE")


def update_process_gauges(metrics: Metrics) -> None:
    """Set the gauges of the process, under the names of Go's runtime metrics where there is an equivalent."""
    try:
        virtual, resident, *_ = Path("/proc/self/statm").read_text("ascii").split()
        metrics.set_gauge("runtime.alloc_bytes", float(resident) * _PAGE_SIZE)
        metrics.set_gauge("runtime.sys_bytes", float(virtual) * _PAGE_SIZE)
    except (OSError, ValueError):  # No /proc, or one of another process namespace.
        log.debug("cannot read the memory usage from /proc/self/statm")
    metrics.set_gauge("runtime.num_goroutines", float(count_tasks()))
    metrics.set_gauge("runtime.total_gc_runs", float(sum(generation["collections"] for generation in gc.get_stats())))
