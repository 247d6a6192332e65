"""Which listeners are split, and that the halves choose the same chains. `test_early_closes.py` runs them in Envoy."""

import ipaddress
import itertools
import random

import pytest
from msgspec.structs import replace

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.config.core.v3 import base_pb2

from agent.proxies.xds_requests import format_version
from mesh.envoy.bootstrap.config import enable_internal_listeners
from mesh.envoy.messages import unpack
from mesh.envoy.resource import LISTENER
from mesh.envoy.retention.state import parse_listener
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import has_usual_tls_library
from mesh.requests import WeightedCluster
from mesh.snapshot.parts import (
    AccessLog,
    Extension,
    FilterChain,
    HttpProxy,
    Leaf,
    Listener,
    ServerTls,
    Snapshot,
    TcpProxy,
    Telemetry,
    TlsVersions,
    TrustBundle,
)

AFFECTED = "1.40.2+internal-listeners"
TRUST = (TrustBundle("a.consul", ("root",)),)
TCP = FilterChain(TcpProxy((WeightedCluster("app"),)), "plain")
SECURE, HTTP = replace(TCP, tls=ServerTls()), FilterChain(HttpProxy("routes"), "plain")
NAMED = replace(TCP, server_names=("a.example",))
PUBLIC = Listener("public_listener:0.0.0.0:1", "0.0.0.0", 1, "inbound", (SECURE,), reads_server_names=True)
WITH_PLAIN_CALLERS = replace(PUBLIC, chains=(SECURE, replace(TCP, plain_only=True)))
GATEWAY = Listener("edge:0.0.0.0:1", "0.0.0.0", 1, "outbound", (TCP,), proxy_protocol="required")
TRANSPARENT = Listener("outbound_listener:127.0.0.1:1", "127.0.0.1", 1, "outbound", (), TCP, redirected=True)


def translate(listener, envoy_version=AFFECTED, problems=None, **more):
    snapshot = Snapshot(
        "web", "connect-proxy", "web", "dc1", "a.consul", Leaf("", "", 0), TRUST, listeners=(listener,), **more
    )
    resources = translate_snapshot(snapshot, ([] if problems is None else problems).append, envoy_version)
    return [parse_listener(item.encoded) for item in resources[LISTENER].values()]


@pytest.mark.parametrize(
    ("listener", "is_split"),
    [
        (PUBLIC, False),
        (WITH_PLAIN_CALLERS, True),
        (replace(PUBLIC, chains=(SECURE, replace(HTTP, plain_only=True))), False),
        (replace(PUBLIC, chains=(SECURE, replace(TCP, port=80)), tls_ports=(1,)), False),
        (replace(PUBLIC, chains=(SECURE, replace(TCP, port=80, needs_server_name=True)), tls_ports=(1,)), True),
        (replace(PUBLIC, tls_ports=(1, 80)), True),
        (GATEWAY, True),
        (replace(GATEWAY, proxy_protocol=""), False),
        (replace(GATEWAY, chains=(HTTP,)), False),
        (replace(GATEWAY, chains=(NAMED, TCP)), False),
        (replace(GATEWAY, chains=(FilterChain(TcpProxy(by_server_name=True), "mesh"),)), False),
        (Listener("db:127.0.0.1:1", "127.0.0.1", 1, "outbound", (TCP,), upstream="db"), False),
        (Listener("db:127.0.0.1:1", "127.0.0.1", 1, "outbound", (TCP, NAMED), upstream="db"), True),
    ],
)
def test_only_a_listener_that_may_lose_data_is_split(listener, is_split):
    *inspecting, front = translate(listener)
    assert len(inspecting) == is_split and front.name == listener.name and front.HasField("address")
    if is_split:
        assert {item.name.rpartition(".")[2] for item in front.listener_filters} <= {"original_dst"}
        assert len(front.filter_chains) == 1 and len(inspecting[0].filter_chains) == len(listener.chains)


def test_a_later_envoy_is_split_too():
    assert len(translate(WITH_PLAIN_CALLERS, "1.41.0+internal-listeners")) == 2


@pytest.mark.parametrize("envoy_version", ["1.40.2", "1.40.2+no-wasm+internal-listeners", "1.37.0+internal-listeners"])
def test_other_envoys_keep_their_listeners(envoy_version):
    problems = []
    assert len(translate(TRANSPARENT, envoy_version, problems)) == 1 and not problems
    assert len(translate(WITH_PLAIN_CALLERS, envoy_version, problems)) == 1
    assert any("closed at once needs" in text for text in problems)


@pytest.mark.parametrize("envoy_version", [AFFECTED, "1.40.2", ""])
def test_a_late_handshake_is_not_taken_for_one_without_a_server_name(envoy_version):
    guarded = replace(
        WITH_PLAIN_CALLERS, chains=(*WITH_PLAIN_CALLERS.chains, replace(TCP, port=80, needs_server_name=True))
    )
    assert translate(WITH_PLAIN_CALLERS, envoy_version)[0].continue_on_listener_filters_timeout
    assert not translate(guarded, envoy_version)[0].continue_on_listener_filters_timeout


def test_a_front_is_left_out_with_the_listener_behind_it():
    secure = replace(SECURE, tls=ServerTls(versions=TlsVersions(groups=("X25519MLKEM768",))))
    listener, problems = replace(PUBLIC, chains=(secure, replace(TCP, plain_only=True))), []
    assert not translate(listener, "1.40.2+OpenSSL+internal-listeners", problems) and "left out" in problems[0]


def test_an_envoy_announces_its_internal_listeners():
    bootstrap = {"node": {}, "layered_runtime": {"layers": [{"static_layer": {}}]}}
    enable_internal_listeners(bootstrap, (1, 40))
    build = {"version": {"major_number": 1, "minor_number": 40, "patch": 2}}
    assert format_version(base_pb2.Node(user_agent_build_version=build, **bootstrap["node"])) == AFFECTED
    assert has_usual_tls_library(AFFECTED)


def evaluate(matcher, facts):
    """Return the name of the chain that a matcher chooses."""

    def follow(choice):
        return evaluate(choice.matcher, facts) if choice.HasField("matcher") else choice.action.name

    choices, value = matcher.matcher_tree.exact_match_map.map, facts.get(matcher.matcher_tree.input.name, "")
    if value in choices:
        return follow(choices[value])
    for item in matcher.matcher_list.matchers:
        condition = item.predicate.single_predicate
        value = facts[condition.input.name]
        if condition.HasField("custom_match"):
            (block,) = unpack(condition.custom_match.typed_config).cidr_ranges
            if ipaddress.ip_address(value) in ipaddress.ip_network((block.address_prefix, block.prefix_len.value)):
                return follow(item.on_match)
        elif value.endswith(condition.value_match.suffix):
            return follow(item.on_match)
    return follow(matcher.on_no_match)


def find_cluster(listener, **facts):
    chosen = evaluate(listener.filter_chain_matcher, facts)
    chain = next((chain for chain in listener.filter_chains if chain.name == chosen), None)
    return chain and unpack(chain.filters[-1].typed_config).cluster


@pytest.mark.parametrize("seed", range(40))
def test_the_halves_of_a_transparent_proxy_choose_the_chain_that_the_whole_would(seed):
    chance = random.Random(seed)
    services, blocks = [("10.0.0.1",), ("10.0.0.2", "10.0.0.3")], [(), ("10.0.0.0/24",), ("10.0.0.0/8",), ("10.0.0.9",)]
    possible = list(itertools.product((*services, *blocks), (80, 443, 8443), ((), ("a.example",), ("*.example",))))
    matches = [(addresses, 0, ()) for addresses in services] + chance.sample(possible, chance.randrange(12))
    chains = tuple(
        FilterChain(TcpProxy((WeightedCluster(f"to-{number}"),)), "out", None, names, addresses, port)
        for number, (addresses, port, names) in enumerate(matches)
    )
    listener = replace(TRANSPARENT, chains=chains, default=chance.choice((TCP, None)))
    telemetry = Telemetry(access_log=chance.choice((AccessLog(), None)))
    (whole,), (inspecting, front) = translate(listener, "1.40.2"), translate(listener, telemetry=telemetry)
    addresses = "10.0.0.1", "10.0.0.3", "10.0.0.9", "10.0.0.77", "10.9.9.9", "192.0.2.1"
    for ip, port, sni in itertools.product(addresses, ("80", "443", "8443", "9"), ("", "a.example", "b.example")):
        found = find_cluster(front, ip=ip, port=port, sni="")
        if found and found.startswith("inspection"):
            found = find_cluster(inspecting, ip=ip, port=port, sni=sni)
        assert found == find_cluster(whole, ip=ip, port=port, sni=sni), (ip, port, sni)


def test_calls_to_443_are_relayed_for_their_server_names_only_if_those_are_logged():
    call = {"ip": "192.0.2.1", "port": "443"}
    assert find_cluster(translate(TRANSPARENT)[1], **call) == "app"
    assert find_cluster(translate(TRANSPARENT, telemetry=Telemetry(access_log=AccessLog()))[1], **call) != "app"
    for arguments, is_relayed in (("{}", False), ('{"AccessLogs": [{"Providers": [{"Type": "file"}]}]}', True)):
        front = translate(TRANSPARENT, extensions=(Extension("lictor/telemetry", arguments),))[1]
        assert (find_cluster(front, **call) != "app") == is_relayed
