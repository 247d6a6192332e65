"""The mesh benchmarks run at small scale and fill every row. The figures are not checked."""

import pytest

from agent.proxies.envoy_binary import find_envoy
from benchmarks import documents, envoys, sidecars
from tests.support.tools import lacking

pytestmark = pytest.mark.on_change("benchmarks")


async def test_streams_are_counted() -> None:
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    _, cost, _ = await envoys.table(20, 2)
    assert cost.value > 0 and cost.other


async def test_sidecars_are_measured() -> None:
    if not find_envoy():
        lacking("needs lictor[envoy]")
    figures = await sidecars.table(1, 1, 4, 1, 2)
    assert len(figures) >= 10 and all(figure.value > 0 for figure in figures)


def test_changes_of_documents_are_measured() -> None:
    assert [seconds > 0 for seconds in documents.measure((), 3)] == [True] * 3
