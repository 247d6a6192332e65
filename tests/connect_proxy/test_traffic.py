"""What built-in proxies count, and what they do about rules in audit mode."""

import asyncio
import logging

import msgspec
import pytest

from connect_proxy.traffic import Series, TrafficMeter, TrafficReporter
from mesh.policies.authorization import Rule
from mesh.policies.rules import compile_policies
from mesh.snapshot.parts import Cluster, Endpoint
from mesh.traffic.observations import MAX_OBSERVATIONS, Observation
from tests.connect_proxy.mesh import Mesh, public
from tests.mesh.policies.entries import decoded, policy, rule


@pytest.fixture
async def counting(mesh: Mesh) -> Mesh:
    await mesh.change_web(counts_traffic=True)
    await mesh.api.apply(msgspec.structs.replace(mesh.api.state.snapshot, counts_traffic=True))
    return mesh


async def test_nothing_is_counted_unless_the_snapshot_says_so(mesh: Mesh) -> None:
    assert await mesh.call() == b"hello"
    assert mesh.web.state.traffic.collect() == mesh.api.state.traffic.collect() == []


async def test_the_bytes_of_an_open_connection_are_reported_once(counting: Mesh) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", counting.upstream_port)
    snapshot = counting.api.state.snapshot
    for connections, size in ((1, 10), (0, 70_000), (0, 0)):
        writer.write(bytes(size))
        await reader.readexactly(size)
        counts = {"connections": connections, "bytes_sent": size, "bytes_received": size}
        assert counting.api.state.traffic.collect() == [Observation(False, snapshot.clusters[0].name, **counts)]
        inbound = Observation(True, "local_app", caller=(snapshot.leaf.uri,), **counts)
        assert counting.web.state.traffic.collect() == [inbound]
    writer.close()


async def test_denied_and_failed_connections_are_told_apart(counting: Mesh) -> None:
    await counting.change_web(listeners=(public(Rule("api", action="deny")),))
    assert await counting.call() == b""
    assert [(item.connections, item.denied, item.errors) for item in counting.web.state.traffic.collect()] == [
        (1, 1, 0)
    ]
    counting.api.state.traffic.collect()
    dead = Cluster("local_app", discovery="static", endpoints=(Endpoint("127.0.0.1", 1),))
    await counting.change_web(listeners=(public(),), clusters=(dead,))
    assert await counting.call() == b""
    for proxy in (counting.web, counting.api):
        assert [(item.connections, item.denied, item.errors) for item in proxy.state.traffic.collect()] == [(1, 0, 1)]


@pytest.mark.parametrize(
    ("action", "caller", "reason"),
    [
        ("deny", "api", "default/trial"),
        ("deny", "x", ""),
        ("allow", "api", ""),
        ("allow", "x", "no-allow-policy-matches"),
    ],
)
async def test_policies_in_a_dry_run_are_only_counted_and_logged(
    counting: Mesh, caplog: pytest.LogCaptureFixture, action: str, caller: str, reason: str
) -> None:
    caplog.set_level(logging.INFO)
    (compiled,) = compile_policies(
        [decoded(policy("trial", action, rule({"source.service": f"default/{caller}"})))], {}
    )
    await counting.change_web(listeners=(public(policies=(msgspec.structs.replace(compiled, dry_run=True),)),))
    assert await counting.call() == b"hello"
    assert [item.audited for item in counting.web.state.traffic.collect()] == [bool(reason)]
    assert (f"would be denied (audit mode): source=api destination=web reason={reason}" in caplog.text) == bool(reason)


async def test_intentions_in_audit_mode_neither_deny_nor_allow(counting: Mesh) -> None:
    await counting.change_web(listeners=(public(audit_rules=(Rule("*", action="deny"),)),))
    assert await counting.call() == b"hello"
    await counting.change_web(listeners=(public(default_allow=False, audit_rules=(Rule("api", action="allow"),)),))
    assert await counting.call() == b""
    assert [(item.connections, item.audited, item.denied) for item in counting.web.state.traffic.collect()] == [
        (2, 1, 1)
    ]


async def test_a_proxy_that_stops_sends_a_last_report_of_bounded_size(caplog: pytest.LogCaptureFixture) -> None:
    meter, reports = TrafficMeter(), []

    async def send(observations: list[Observation]) -> None:
        reports.extend(observations)

    meter.is_enabled = True
    reporter = TrafficReporter(meter, send)
    for number in range(10 * MAX_OBSERVATIONS):
        meter.count(Series(True, "local_app", (str(number),)))
    await reporter.close()
    assert len(reports) == MAX_OBSERVATIONS
    assert caplog.text.count("some calls are not counted") == 1
