"""A write that only replaces 0 with false is a change, except in the logs of releases before 0.9."""

import pytest

from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.structs.catalog import ConnectProxyConfig, EnvoyExtension, Upstream
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.releases import EXACT_BOOLEANS
from server.leader.housekeeping import Housekeeping
from server.query.context import ServerMember
from server.raft.node_config import Server
from tests.server.endpoints.fake import FakeServer
from tests.server.state.helpers import Machine, service


def extensions(value):
    return [EnvoyExtension(name="builtin/lua", arguments={"list": [{"key": value}]})]


def write_proxy(machine, **fields):
    proxy = ConnectProxyConfig(destination_service_name="web", **fields)
    machine.register("n1", service("proxy", kind="connect-proxy", proxy=proxy))
    return machine.store.catalog.instance("n1", "proxy").service.modify_index


def write_entry(machine, entry):
    request = ConfigEntryRequest(op="upsert", entry=entry, judged_at=machine.index + 1)
    machine.apply(CommandType.CONFIG_ENTRY, request)
    return machine.store.config_entries.lookup()(entry.kind, entry.name).modify_index


WRITES = [
    lambda machine, value: write_proxy(machine, config={"key": value}),
    lambda machine, value: write_proxy(machine, upstreams=[Upstream(destination_name="db", config={"key": value})]),
    lambda machine, value: write_proxy(machine, envoy_extensions=extensions(value)),
    lambda machine, value: write_entry(
        machine, ProxyConfigEntry(kind="proxy-defaults", name="global", config={"key": value})
    ),
    lambda machine, value: write_entry(
        machine, ServiceConfigEntry(kind="service-defaults", name="web", envoy_extensions=extensions(value))
    ),
]


@pytest.mark.parametrize("write", WRITES)
def test_the_marker_decides(write):
    machine = Machine()
    first = write(machine, 0)
    assert write(machine, False) == first
    marker = SystemMetadataEntry(key=EXACT_BOOLEANS, value="true")
    machine.apply(CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=marker))
    assert write(machine, 0.0) == first
    assert first < write(machine, False) == write(machine, False) < write(machine, 0)


async def test_the_marker_waits_until_all_servers_are_known_to_be_upgraded():
    server = FakeServer()
    server.raft.servers.append(Server("id-2", "127.0.0.2:8300"))
    own, other = list(server.members), ServerMember("id-2", "node2", "127.0.0.2:8300", "alive")
    for members, expected in ([], ""), ([other._replace(log_format=LogFormat.RELEASE_0_8)], ""), ([other], "true"):
        server.members = own + members
        await Housekeeping(server).set_markers()
        assert (server.store.metadata.value(EXACT_BOOLEANS) or "") == expected
