"""The comparison with the last release reports regressions, and writes reach etcd through both of its APIs."""

import itertools
import json
import sys
from collections.abc import Iterable

import pytest

from benchmarks import __main__, quick
from benchmarks.consensus import Writer
from benchmarks.support.clusters import EtcdCluster, request, running
from benchmarks.support.grpc_load import PutClient, put_request
from benchmarks.support.http_load import load
from benchmarks.support.measure import LOST, Figure
from tests.support.tools import need_program


def measure_of(costs: Iterable[float]) -> quick.Measure:
    remaining = iter(costs)

    async def measure() -> float:
        return next(remaining)

    return measure


@pytest.mark.parametrize(
    ("ours", "goal"),
    [([109] * 20, ""), ([112] * 20, LOST), ([150] * 4 + [100] * 16, ""), ([100, 900, 100, 100], "")],
    ids=["within the limit", "lost", "disturbed at first", "one slow turn"],
)
async def test_a_regression_counts_only_if_further_runs_confirm_it(ours: list[float], goal: str) -> None:
    figure = await quick.compare("a row", (measure_of(ours), measure_of(itertools.repeat(100))), 3, "0.1.0")
    assert (figure.goal, figure.other, figure.counterpart) == (goal, 100, "0.1.0")


def test_a_regression_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(full: bool) -> list[Figure]:
        return [
            quick.compare_figures("kept", 105, 100, "us", "0.1.0"),
            quick.compare_figures("writes", 120, 100, "us", "0.1.0"),
        ]

    monkeypatch.setattr(quick, "run", run)
    monkeypatch.setattr(__main__.signal, "signal", lambda *_: None)
    monkeypatch.setattr(sys, "argv", ["bench", "quick"])
    with pytest.raises(SystemExit, match=r"^worse than the last release: writes$"):
        __main__.main()


async def test_etcd_stores_what_is_written_through_grpc_and_json() -> None:
    need_program("etcd")
    with running(EtcdCluster(1)) as etcd:
        await Writer(etcd, by_grpc=True).measure(200, 4)
        await Writer(etcd).measure(50, 4)
        status = json.loads(request(etcd.http[0], "POST", "/v3/maintenance/status", b"{}")[1])
        assert int(status["header"]["revision"]) == 1 + 250
        with pytest.raises(RuntimeError, match="refused"):
            await load(etcd.http, lambda: put_request("", b"no key"), 1, 1, PutClient)
