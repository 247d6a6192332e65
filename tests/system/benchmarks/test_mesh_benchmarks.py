"""The mesh benchmarks run at small scale and fill every row. The figures are not checked."""

import pytest

from agent.proxies.envoy_binary import find_envoy
from benchmarks import documents, envoys, mesh, sidecars
from benchmarks.support.large_mesh import Mix
from tests.support.tools import lacking


async def test_streams_are_counted() -> None:
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    _, cost, _ = await envoys.table(20, 2)
    assert cost.value > 0 and cost.other


async def test_sidecars_are_measured() -> None:
    if not find_envoy():
        lacking("needs lictor[envoy]")
    figures = await sidecars.table(1, 1, 4, 1, 2)
    assert len(figures) >= 10 and all(figure.value > 0 for figure in figures)


async def test_every_change_reaches_the_proxies_of_a_mesh() -> None:
    if not find_envoy():
        lacking("needs lictor[envoy]")
    phases = mesh.measure(Mix(2, 4, pods=True, namespaces=2), real=1, rounds=1, seconds=0.6)
    figures = [figure async for phase in phases for figure in phase]
    assert [figure.value > 0 for figure in figures if figure.unit == "kB"] == [True] * 6
    assert figures[-1].other


def test_changes_of_documents_are_measured() -> None:
    assert [seconds > 0 for seconds in documents.measure((), documents.CHANGES)] == [True] * 3
