"""Configuration entries in the state: what is kept of them, and the virtual addresses that they give to services."""

import io
from typing import Any

import pytest

from model.commands import CommandType, encode_command
from model.errors import RpcError, StaleCommand
from model.go.time import ZERO_TIME
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import IntentionMutation, IntentionRequest, SourceIntention
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverRedirect
from server.fsm import Fsm
from tests.server.state.helpers import Machine, service


def write(machine: Machine, entry: Any, op: str = "upsert") -> Any:
    return machine.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op=op, entry=entry))


def defaults(name: str = "web", protocol: str = "http", **fields: Any) -> ServiceConfigEntry:
    return ServiceConfigEntry(kind="service-defaults", name=name, protocol=protocol, **fields)


def stored(machine: Machine, name: str = "web") -> ServiceConfigEntry:
    entry = machine.store.config_entries.get("service-defaults", name)[0]
    assert isinstance(entry, ServiceConfigEntry)
    return entry


def test_the_hash_depends_only_on_an_entrys_content() -> None:
    machine = Machine()
    write(machine, defaults())
    first = stored(machine)
    assert first.hash
    write(machine, defaults(hash=7))
    assert stored(machine) == first, "writing the same again changes nothing"
    write(machine, defaults(protocol="grpc"))
    assert stored(machine).hash not in (0, first.hash)
    write(machine, defaults())
    assert stored(machine).hash == first.hash


def test_a_service_known_only_from_entries_has_an_address_while_they_exist() -> None:
    machine = Machine()
    machine.serve()
    entry = SystemMetadataEntry(key="virtual-ips", value="true")
    machine.apply(CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    resolver = ServiceResolverConfigEntry(kind="service-resolver", name="web")
    write(machine, defaults())
    write(machine, resolver)
    assert machine.store.virtual_ips.address("web") == "240.0.0.1"
    write(machine, defaults(), "delete")
    assert machine.store.virtual_ips.address("web") == "240.0.0.1"
    write(machine, resolver, "delete")
    assert machine.store.virtual_ips.address("web") == ""
    write(machine, defaults("api"))
    assert machine.store.virtual_ips.address("api") == "240.0.0.1", "a freed address is given out again"


def test_intention_commands_of_a_consul_leader_are_applied() -> None:
    """On election it clears a legacy table, and it sends empty times along with an intention."""
    machine = Machine()
    assert machine.apply(CommandType.INTENTION, IntentionRequest(op="delete-all")) is None
    value = SourceIntention(name="api", action="allow", legacy_create_time=ZERO_TIME, legacy_update_time=ZERO_TIME)
    change = IntentionMutation(destination=ServiceRef(name="web"), source=ServiceRef(name="api"), value=value)
    machine.apply(CommandType.INTENTION, IntentionRequest(op="upsert", mutation=change))
    (source,) = machine.store.config_entries.get("service-intentions", "web")[0].sources
    assert source.legacy_create_time is None
    assert source.legacy_update_time is None


def test_an_entry_that_came_with_consuls_hash_is_the_same_entry() -> None:
    """Servers that got it from Consul's snapshot and those that got it from the log must keep the same indexes."""
    machine = Machine()
    machine.store.config_entries._load(ConfigEntryRequest(entry=defaults(hash=7, create_index=3, modify_index=3)))
    write(machine, defaults())
    assert stored(machine).modify_index == 3


def test_a_leader_validated_entry_skips_the_rules_but_needs_the_same_state() -> None:
    machine = Machine()
    machine.serve()
    write(machine, defaults("api", "grpc"))
    contrary = ServiceResolverConfigEntry(
        kind="service-resolver", name="web", redirect=ServiceResolverRedirect(service="api")
    )
    write(machine, defaults("web", "http"))
    with pytest.raises(RpcError, match="refused by the version"):
        write(machine, contrary)
    now = machine.index + 1
    with pytest.raises(StaleCommand):
        machine.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=contrary, judged_at=now - 1))
    assert machine.store.config_entries.get("service-resolver", "web")[0] is None
    machine.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=contrary, judged_at=now + 1))
    assert machine.store.config_entries.get("service-resolver", "web")[0] is not None


def test_entry_only_services_get_addresses_once_the_first_release_is_gone() -> None:
    machine = Machine()
    entry = SystemMetadataEntry(key="virtual-ips", value="true")
    machine.apply(CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    machine.register("old", service("consul", meta={"version": "1.14.0"}))
    write(machine, defaults("api"))
    machine.serve()
    assert machine.store.virtual_ips.address("api") == ""
    machine.deregister("old", service_id="consul")
    assert machine.store.virtual_ips.address("api") == "240.0.0.1"


def test_diverged_servers_agree_on_which_commands_are_stale() -> None:
    """As after an upgrade in which one of them refused an entry."""
    here, there = Machine(), Machine()
    write(here, defaults("web", "http"))
    with pytest.raises(RpcError):
        write(there, ServiceResolverConfigEntry(kind="service-resolver", name="web", default_subset="none"))
    restored = Fsm()
    restored.restore(io.BytesIO(there.snapshot()))
    late = encode_command(
        CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=defaults("late"), judged_at=1)
    )
    right = encode_command(
        CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=defaults("right"), judged_at=3)
    )
    for fsm in (here.fsm, there.fsm, restored):
        with pytest.raises(StaleCommand):
            fsm.apply(2, 1, late)
        assert fsm.apply(3, 1, right)
        assert fsm.store.config_entries.get("service-defaults", "right")[0] is not None
