"""Validates a configuration beyond the types of its values: definitions, keys, entries. Raises ConfigError.

`check_config` is used by `lictor validate`; `check_start` contains the additional checks at an agent's start.
"""

import itertools
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from agent.config.addresses import ANY, is_ip_address
from agent.config.definitions import files
from agent.config.definitions.checks import validate_definition
from agent.config.definitions.files import StandaloneCheck
from agent.config.definitions.services import DefinitionError, expand, validate_check
from agent.config.schema import to_snake_case
from agent.config.settings import Config, ConfigError
from mesh.services.metadata import metadata_problem
from model.errors import RpcError
from model.go.durations import add_duration_hint
from model.go.json import JsonError
from model.go.weak_decode import WeakError
from model.scoped_ids import ScopedID, service_key
from model.structs.catalog import CheckType, ServiceDefinition

_PROTOCOLS = (2, 3)
_RAFT_PROTOCOL = 3


def check_config(config: Config) -> None:
    """Raise ConfigError for a configuration that is never valid.

    As in Consul, missing names and disabled scripts are errors only when the agent starts.
    """
    problem = metadata_problem(config.node_meta)
    if problem:
        raise ConfigError(f"node_meta invalid: {problem}")
    if config.raft_protocol != _RAFT_PROTOCOL:
        raise ConfigError(f"raft_protocol version {config.raft_protocol} is not supported: it must be {_RAFT_PROTOCOL}")
    if config.check_output_max_size < 1:
        raise ConfigError(
            "check_output_max_size must be positive, to discard check output use the discard_check_output flag"
        )
    for name, port in (("serf_lan", config.ports.serf_lan), ("server", config.ports.server)):
        if port < 0 or (port == 0 and not (config.dev and config.ports.server == 0)):
            cure = "other agents need it" if port else "0 picks a free port only with -dev and ports.server = 0"
            raise ConfigError(f"ports.{name} must be a valid port from 1 to 65535, not {port}: {cure}")
    for first, second in find_port_conflicts(config):
        raise ConfigError(f"ports.{second}: port {getattr(config.ports, first)} is already used by ports.{first}")
    for number, raw in enumerate(config.services):
        check_service(f"services[{number}]", raw)
    for number, raw in enumerate(config.checks):
        _check_check_definition(f"checks[{number}]", raw)
    for number, raw in enumerate(config.config_entries):
        _check_entry(f"config_entries.bootstrap[{number}]", raw)


def find_port_conflicts(config: Config) -> Iterator[tuple[str, str]]:
    """Iterate over the pairs of listeners that have the same port at the same address."""
    bind, gossip = config.bind_addr, config.gossip
    listeners = {
        "dns": config.dns_addrs,
        "http": config.http_addrs,
        "https": config.https_addrs,
        "server": [bind] if config.server else [],
        "serf_lan": [gossip.lan.bind or bind],
        "serf_wan": [gossip.wan.bind or bind] if config.server else [],
        "grpc": config.grpc_addrs,
        "grpc_tls": config.grpc_tls_addrs,
        "metrics": [bind],
    }
    sockets = [(name, host) for name, hosts in listeners.items() for host in hosts if is_ip_address(host)]
    for (first, first_host), (second, second_host) in itertools.combinations(sockets, 2):
        port = getattr(config.ports, first)
        shares_address = first_host == second_host or first_host in ANY or second_host in ANY
        if first != second and shares_address and 0 < port == getattr(config.ports, second):
            yield first, second


_MISMATCH = re.compile(r"json: cannot unmarshal (\w+).* into Go struct field \.?\w+\.(\S+) of type (\S+)")
_TYPES = {"int": "a number", "string": "a string", "bool": "true or false", "[]string": "a list of strings"}
_VALUES = {"array": "a list", "object": "an object", "bool": "true or false"}


def _explain(error: Exception) -> str:
    """Reword a definition error for the author of a config file, who should not need to know Go or its structs."""
    mismatch = _MISMATCH.fullmatch(str(error))
    if mismatch is not None and mismatch[3] in _TYPES:
        value = _VALUES.get(mismatch[1], f"a {mismatch[1]}")
        return f"{to_snake_case(mismatch[2])} must be {_TYPES[mismatch[3]]}, not {value}"
    return add_duration_hint(str(error))


def check_service(prefix: str, raw: dict[str, Any]) -> None:
    """Raise ConfigError, starting with `prefix`, for an invalid service definition; the name may be missing."""
    try:
        definition = files.parse_service(raw)
        if not definition.name:
            definition = msgspec.structs.replace(definition, name="nameless")
        expand(definition, "node", scripts_allowed=True, free_port=lambda *_: 1)
    except (JsonError, DefinitionError) as error:
        raise ConfigError(f"{prefix}: {_explain(error)}") from None


def _check_check_definition(prefix: str, raw: dict[str, Any]) -> None:
    try:
        problem = validate_definition(files.parse_check(raw).check)
    except (JsonError, DefinitionError) as error:
        raise ConfigError(f"{prefix}: {_explain(error)}") from None
    if problem:
        raise ConfigError(f"{prefix}: {problem}")


class LocalDefinitions(NamedTuple):
    """The services and checks defined in files."""

    services: list[ServiceDefinition]
    checks: list[StandaloneCheck]
    service_ids: set[ScopedID]
    """Those of the services and their sidecars."""


def parse_definitions(config: Config, is_registered: Callable[[ScopedID], bool]) -> LocalDefinitions:
    """Parse the definitions in the files, if all are valid. Raises DefinitionError, JsonError.

    `is_registered` returns whether a service with that ID was registered by the API.
    """
    service_ids = set[ScopedID]()
    services = [files.parse_service(raw) for raw in config.services]
    if not config.enable_local_script_checks and any(map(files.find_on_demand, config.services)):
        raise DefinitionError("on_demand runs commands; to allow that, set enable_local_script_checks = true")
    for definition in services:
        parts = expand(definition, config.node_name, True, lambda *_: config.ports.sidecar_min_port)
        _check_scripts(config, *(check for part in parts for _, check in part.checks))
        service_ids.update(service_key(part.service) for part in parts)
    checks = [files.parse_check(raw) for raw in config.checks]
    for definition_of_check in checks:
        if not definition_of_check.check_id:
            raise DefinitionError("CheckID missing: a check needs an id or a name")
        validate_check(definition_of_check.check, scripts_allowed=True)
        _check_scripts(config, definition_of_check.check)
        if (
            definition_of_check.service_id
            and definition_of_check.owner_key not in service_ids
            and not is_registered(definition_of_check.owner_key)
        ):
            raise DefinitionError(f'ServiceID "{definition_of_check.owner_key}" does not exist')
    return LocalDefinitions(services, checks, service_ids)


def _check_scripts(config: Config, *checks: CheckType) -> None:
    """Raise DefinitionError if files may not have script checks; their setting is not that of the API."""
    if not config.enable_local_script_checks and any(check.script_args for check in checks):
        raise DefinitionError(
            "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or "
            "'enable_local_script_checks' to true"
        )


def _check_entry(prefix: str, raw: dict[str, Any]) -> None:
    from mesh.entries.validation import (
        normalize_entry,  # Imported here as few configurations have entries, and the imports are slow.
    )
    from model.parsers.config_entry_input import parse_entry

    try:
        normalize_entry(parse_entry(raw))
    except (WeakError, RpcError) as error:
        raise ConfigError(f"{prefix}: {error}") from None


def check_start(config: Config) -> None:
    """Raise ConfigError for errors that prevent an agent's start although `lictor validate` accepts them."""
    if config.node_id and not re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", config.node_id):
        raise ConfigError(f'node_id: "{config.node_id}" is not a UUID')
    if config.protocol not in _PROTOCOLS:
        raise ConfigError(f"protocol: version {config.protocol} is not supported: it must be 2 or 3")
