"""The busy minute runs at small scale, and every kind of listener is answered. The figures are not checked."""

import subprocess
import sys

from benchmarks import busy, quick
from benchmarks.support.clusters import LictorCluster
from benchmarks.support.fleet import LISTENERS, Size, fleet_in, secured
from benchmarks.support.measure import cpu_with_ended_children
from tests.support.waiting import until_async


async def test_a_row_has_all_its_figures() -> None:
    figures = await busy.table((busy.Row("all", LISTENERS, size=Size(3, 10), is_detailed=True),), 2)
    names = {figure.name for figure in figures if figure.value > 0}
    assert {f"all: {role}, CPU for each second" for role in ("server", "client agent")} <= names


async def test_every_kind_of_listener_gets_changes_and_no_errors() -> None:
    with secured(LictorCluster(1, 1)) as cluster:
        async with fleet_in(cluster, Size(3, 10)) as fleet:
            for kind in (*LISTENERS, "few"):
                async with fleet.playing([*fleet.writers(), *fleet.listeners(kind)]):
                    fleet.counts["responses"] = 0
                    fleet.waits.clear()
                    has_waits = kind not in ("routers", "dns")
                    await until_async(
                        lambda has_waits=has_waits: fleet.waits if has_waits else fleet.counts["responses"]
                    )
            assert not fleet.counts["errors"]


async def test_the_short_row_compares_two_programs() -> None:
    figure = await quick.compare_busy([LictorCluster.program] * 2, 1, "the same", lambda _: None)
    assert figure.value > 0 and figure.other


def test_the_time_of_a_child_counts_after_it_has_ended() -> None:
    script = (
        "import os, time\n"
        "if not os.fork():\n"
        "    while time.process_time() < 0.3: pass\n"
        "    os._exit(0)\n"
        "os.wait(); print(flush=True); input()"
    )
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline()
        assert cpu_with_ended_children(process.pid) >= 0.25
        process.communicate(b"\n")
