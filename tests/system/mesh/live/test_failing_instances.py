"""Programs die, agents and sidecars are stopped, and routes change, on hosts of their own: no request may be lost."""

from __future__ import annotations

import json
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.waiting import until
from tests.system.mesh.live.caller import Caller
from tests.system.mesh.live.hosts import Hosts, running_hosts
from tests.system.mesh.live.load import SteadyLoad

ENVOY = {"web": 5000, "pair": 5001, "solo": 5002, "line": 5003}
"""Where a caller with an Envoy reaches each service."""
BUILTIN = {name: port + 100 for name, port in ENVOY.items()}
"""The same for a caller with the built-in proxy."""


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    """`web` on b fails over to `spare` on c, `pair` runs on both, `solo` on b and at the peer.

    `line` speaks TCP, has the built-in proxy, and fails over to `spare-line`.
    """
    with running_hosts(tmp_path_factory.mktemp("hosts")) as hosts:
        a, b, c, east = hosts
        for name in ("web", "spare", "pair", "solo"):
            a.write("service-defaults", name, Protocol="http")
        east.write("service-defaults", "solo", Protocol="http")
        east.write("exported-services", "default", Services=[{"Name": "solo", "Consumers": [{"Peer": "west"}]}])
        a.write("service-resolver", "web", Failover={"*": {"Service": "spare"}})
        a.write("service-resolver", "line", Failover={"*": {"Service": "spare-line"}})
        for name, ports in (("shop", ENVOY), ("till", BUILTIN)):
            upstreams = [{"DestinationName": service, "LocalBindPort": port} for service, port in ports.items()]
            a.register(name, proxy={"Upstreams": upstreams})
        a.start_envoy("shop")
        a.start_builtin_proxy("till")
        instances = ((b, "web"), (b, "solo"), (b, "pair@b"), (b, "line"), (c, "spare"), (c, "pair@c"))
        for host, instance in (*instances, (c, "spare-line"), (east, "solo@east")):
            name = instance.replace("@", "-")
            host.register(name, instance.partition("@")[0])
            host.start_program(name)
            (host.start_builtin_proxy if "line" in name else host.start_envoy)(name)
        for name in ("web", "solo", "line"):
            wait_for(hosts, ENVOY[name], name)
            wait_for(hosts, BUILTIN[name], name)
        wait_for(hosts, ENVOY["pair"], "pair-b", "pair-c")
        until(lambda: a.passes("spare", 1) and a.passes("spare-line", 1), logs=hosts.logs)
        yield hosts


def ask(hosts: Hosts, port: int, count: int, path: str = "/") -> Counter[str]:
    """Return who responds to some requests, each on a new connection."""
    senders = Counter[str]()
    with hosts.a.host.inside():
        for _ in range(count):
            with Caller(port) as caller:
                senders[caller.ask(path)] += 1
    return senders


def wait_for(hosts: Hosts, port: int, *senders: str) -> None:
    until(lambda: ask(hosts, port, 6).keys() == set(senders), logs=hosts.logs)


@contextmanager
def lossless(hosts: Hosts, *ports: int, path: str = "/") -> Iterator[list[SteadyLoad]]:
    """Send requests before, during and after the block; none may fail."""
    with ExitStack() as stack:
        with hosts.a.host.inside():
            loads = [stack.enter_context(SteadyLoad(port, rate=30, path=path)) for port in ports]
        loads[0].wait_for(10)
        yield loads
        loads[0].wait_for(20)
    assert not any(load.failures for load in loads), f"{[load.failures for load in loads]}\n{hosts.logs()}"


@pytest.mark.parametrize(
    ("name", "port", "other"),
    [("web", ENVOY["web"], "spare"), ("pair-b", ENVOY["pair"], "pair-c"), ("line", BUILTIN["line"], "spare-line")],
)
def test_requests_fail_over_when_a_program_is_killed(name: str, port: int, other: str, hosts: Hosts) -> None:
    hosts.b.kill(name)
    if name != "line":  # A request on a connection that the sidecar thinks is open may have arrived.
        until(lambda: not any(hosts.b.stats(name, "local_app.upstream_cx_active").values()), logs=hosts.logs)
    assert ask(hosts, port, 20, f"/after-{name}") == {other: 20}
    assert hosts.c.output(other).count(f"/after-{name}\n") == 20
    if name == "line":
        assert ask(hosts, ENVOY["line"], 5) == {other: 5}
    hosts.b.start_program(name)
    if name != "web":  # That one is ejected for half a minute.
        until(lambda: name in ask(hosts, port, 4), logs=hosts.logs)


@pytest.mark.parametrize("path", ["/drop", "/forward/pair", "/forward/other"])
def test_requests_that_reached_a_program_are_not_retried(path: str, hosts: Hosts) -> None:
    assert ask(hosts, ENVOY["pair"], 1, path) == {"503": 1}
    assert (hosts.b.output("pair-b") + hosts.c.output("pair-c")).count(f"{path}\n") == 1


def test_no_request_is_lost_when_a_route_moves_to_a_peer_and_back(hosts: Hosts) -> None:
    until(lambda: hosts.a.agent.json("GET", "/v1/health/connect/solo?peer=east&passing"), logs=hosts.logs)
    with lossless(hosts, ENVOY["solo"], BUILTIN["solo"]):
        hosts.a.write("service-resolver", "solo", Redirect={"Service": "solo", "Peer": "east"})
        wait_for(hosts, ENVOY["solo"], "solo-east")
        wait_for(hosts, BUILTIN["solo"], "solo-east")
        hosts.a.agent.json("DELETE", "/v1/config/service-resolver/solo")
        wait_for(hosts, ENVOY["solo"], "solo")


def test_an_instance_that_returns_broken_is_ejected_at_once(hosts: Hosts) -> None:
    arguments = {"Failures": 3, "Interval": "200ms", "Time": "1s", "MaxPercent": 50}
    ejection = {"Name": "lictor/ejection", "Arguments": arguments}
    hosts.a.write("service-defaults", "pair", Protocol="http", EnvoyExtensions=[ejection])
    until(lambda: '"base_ejection_time": "1s"' in json.dumps(hosts.a.asks("shop", "/config_dump")), logs=hosts.logs)
    wait_for(hosts, ENVOY["pair"], "pair-b", "pair-c")

    def tell(path: str) -> None:
        with hosts.c.host.inside(), Caller(hosts.c.ports["pair-c"]) as caller:
            caller.ask(path)

    tell("/break")
    ejections = failures = 0
    while ejections < 2:
        failures += ask(hosts, ENVOY["pair"], 2)["500"]
        ejections = sum(hosts.a.stats("shop", "cluster.pair.*ejections_enforced_total").values())
    failures += ask(hosts, ENVOY["pair"], 20)["500"]
    ejections = sum(hosts.a.stats("shop", "cluster.pair.*ejections_enforced_total").values())
    tell("/mend")
    assert failures <= 4 * (ejections + 1), "three for each ejection, and one that may be under way"
    hosts.a.write("service-defaults", "pair", Protocol="http")
    wait_for(hosts, ENVOY["pair"], "pair-b", "pair-c")


def test_no_request_is_lost_when_the_upstreams_agent_restarts(hosts: Hosts) -> None:
    a, b = hosts.a, hosts.b
    with lossless(hosts, ENVOY["solo"], BUILTIN["solo"], ENVOY["pair"], ENVOY["line"]):
        assert b.agent.stop(signal.SIGTERM) == 0
        assert not a.passes("solo", 1), "clients of the API do not find it"
        wait_for(hosts, ENVOY["pair"], "pair-c")
        wait_for(hosts, ENVOY["line"], "spare-line")
        b.agent.start()
        until(lambda: a.passes("solo", 1), logs=hosts.logs)
        wait_for(hosts, ENVOY["pair"], "pair-b", "pair-c")


def test_no_request_is_lost_when_a_sidecar_is_drained(hosts: Hosts) -> None:
    b = hosts.b
    with lossless(hosts, ENVOY["pair"], path="/slow"):
        done = b.cli("connect", "drain", f"-admin-bind=127.0.0.1:{b.admin['pair-b']}")
        assert done.returncode == 0, done.stderr
        b.envoys["pair-b"].terminate()
        b.envoys["pair-b"].wait()
    done = b.cli("connect", "drain", f"-admin-bind=127.0.0.1:{b.admin['pair-b']}")
    assert done.returncode == 1 and "cannot reach the admin interface of Envoy" in done.stderr
    b.agent.json("PUT", "/v1/agent/leave")
    until(lambda: hosts.a.agent.json("GET", "/v1/catalog/node/b") is None, logs=hosts.logs)
    assert hosts.a.agent.log.read_text().count("keeping it for its proxies") <= 1, "only when it was restarted"
