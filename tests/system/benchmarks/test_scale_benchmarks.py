"""The growth and load benchmarks run at small scale and fill every row. The figures are not checked."""

import asyncio
from xml.etree import ElementTree

import pytest

from benchmarks import datacenter, growth, overhead, soak, trouble
from benchmarks.support import membership


async def test_growth_is_measured_and_drawn() -> None:
    curves = await growth.measure((1, 2), 1)
    assert len(growth.to_figures(curves)) == len(curves) >= 9
    texts = [element.text for element in ElementTree.fromstring(growth.draw(curves)).iter()]
    assert "100 watchers of a key" in texts


async def test_the_overhead_of_proxies_is_measured() -> None:
    figures = await overhead.table(1, 100)
    assert len(figures) >= 4 and all(figure.value > 0 for figure in figures)


async def test_all_phases_of_trouble_are_measured() -> None:
    *phases, wait, _, _ = await trouble.measure(30, 1)
    assert len(phases) == 3 and all(figure.value > 0 for figure in (*phases, wait))


async def test_all_agents_of_a_datacenter_are_served_after_an_outage() -> None:
    figures = await asyncio.to_thread(datacenter.measure, 1, 20, 1, 1)
    assert [figure.value > 0 for figure in figures if "served again" in figure.name] == [True]


def test_agents_without_gossip_are_compared_with_others() -> None:
    cpu, *others = membership.measure(20, 1)
    assert cpu.value and cpu.other and len(others) == 9


async def test_the_soak_churns_and_measures_both_agents(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LICTOR_SOAK_MINUTES", "0.05")
    monkeypatch.setattr(soak, "LIVE", 2)
    figures = await soak.run(False)
    assert len(figures) == 2 and all(figure.value > 0 and figure.other for figure in figures)
