"""Writes gateways and their entries to the state."""

from typing import Any

from model.commands import CommandType
from model.structs.catalog import ConnectProxyConfig, NodeService
from model.structs.config_entries import (
    LinkedService,
    TerminatingGatewayConfigEntry,
)
from model.structs.config_rpc import ConfigEntryRequest
from tests.server.state.helpers import Machine, service


def write(machine: Machine, entry: Any, op: str = "upsert") -> None:
    machine.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op=op, datacenter="dc1", entry=entry))


def terminating(*names: str, name: str = "tgw") -> TerminatingGatewayConfigEntry:
    return TerminatingGatewayConfigEntry(
        kind="terminating-gateway", name=name, services=[LinkedService(name=one, sni=one) for one in names]
    )


def proxy(destination: str) -> NodeService:
    config = ConnectProxyConfig(destination_service_name=destination)
    return service(f"{destination}-proxy", kind="connect-proxy", port=20000, proxy=config)
