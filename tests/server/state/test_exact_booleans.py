"""A write that only replaces 0 with false is a change, except in the logs of releases before 0.9."""

import pytest

from model.commands import CommandType
from model.structs.catalog import ConnectProxyConfig, EnvoyExtension, Upstream
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.releases import EXACT_BOOLEANS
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
