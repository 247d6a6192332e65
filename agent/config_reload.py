"""Applies configuration changes to a running agent: after SIGHUP, an API request, or a change of a file."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import msgspec

from agent.config.definitions.services import DefinitionError
from agent.config.keys import RELOADABLE
from agent.config.load import list_config_paths, load_config
from agent.config.settings import Config, ConfigError
from agent.security.auto_encrypt import TlsManager
from agent.security.server_certificate import store_server_certificate
from agent.security.tls_contexts import check_tls_for_checks, grpc_context, https_context, rpc_rules
from agent.services.registrations import Registrations
from agent.telemetry.logs import LEVELS, set_level
from model.durable_files import StorageError
from model.go.json import JsonError
from rpc.security import Security

log = logging.getLogger("lictor.agent")

POLL_INTERVAL = 1.0
"""Seconds between two checks of the files; a change applies once they have been stable for this long."""
MAX_UNSTABLE_POLLS = 3
"""After so many checks, it applies even if they keep changing."""

FilesSignature = frozenset[tuple[str, int, int, int, int]]


class ReloadableAgent(Protocol):
    """An agent whose configuration can be reloaded."""

    config: Config
    argv: list[str]
    auto_config_settings: dict[str, Any] | None
    """The settings from `auto_config`."""

    @property
    def security(self) -> Security:
        """The rules for RPC, and the agent's generation."""

    @property
    def tls_manager(self) -> TlsManager:
        """The TLS certificates from the servers."""

    @property
    def registrations(self) -> Registrations:
        """The agent's services and checks, which validate the definitions in the files."""

    def apply_config(self, before: Config) -> None:
        """Apply the new configuration to the agent's parts; `before` is the previous one."""


async def reload(agent: ReloadableAgent) -> str:
    """Reread files and flags and apply the changes. Returns an error (nothing is changed then), or ""."""
    try:
        fresh, warnings = await asyncio.to_thread(load_config, agent.argv, agent.auto_config_settings)
    except ConfigError as error:
        return str(error)
    if fresh.log_level not in LEVELS:
        return f"log_level: unknown level {fresh.log_level}"
    config = merge_reloadable(agent.config, fresh)
    try:
        if config.tls.internal_rpc.ca_key_file:
            await asyncio.to_thread(store_server_certificate, config, agent.security.generations.own)
        for create in (rpc_rules, https_context, grpc_context):  # A trial: the credentials may still change.
            create(config, agent.tls_manager.credentials)
        check_tls_for_checks(config)
    except ConfigError as error:
        return str(error)
    log.info("Reloading configuration...")
    for warning in warnings:
        log.warning("%s", warning)
    try:
        await agent.registrations.reload(config)
    except (DefinitionError, JsonError, StorageError) as error:
        return str(error)
    previous, agent.config = agent.config, config
    set_level(config.log_level)
    agent.apply_config(previous)
    return ""


def merge_reloadable(current: Config, loaded: Config) -> Config:
    """Return the running configuration with the reloadable settings updated; some stanzas only in part."""
    changed = {name: getattr(loaded, name) for name in RELOADABLE}
    telemetry = loaded.telemetry
    changed["telemetry"] = msgspec.structs.replace(
        current.telemetry, filter_default=telemetry.filter_default, allowed=telemetry.allowed, blocked=telemetry.blocked
    )
    changed["acl"] = msgspec.structs.replace(
        current.acl, tokens=loaded.acl.tokens, enable_token_persistence=loaded.acl.enable_token_persistence
    )
    changed["http"] = msgspec.structs.replace(
        loaded.http, block_endpoints=current.http.block_endpoints, max_header_bytes=current.http.max_header_bytes
    )
    changed["ui_settings"] = msgspec.structs.replace(loaded.ui_settings, folder=current.ui_settings.folder)
    return msgspec.structs.replace(current, **changed)


def list_watched_paths(argv: list[str], config: Config) -> list[str]:
    """Return what `auto_reload_config` watches: the configuration, and certificates and keys that others write."""
    interfaces = (config.tls.internal_rpc, config.tls.https, config.tls.grpc)
    ca_paths = [path for interface in interfaces for path in (interface.ca_file, interface.ca_path) if path]
    paths = list_config_paths(argv, ca_paths)
    for interface in interfaces:
        if interface.cert_file and not interface.ca_key_file:
            paths += [interface.cert_file, interface.key_file]
    return paths


def compute_signature(paths: Iterable[str]) -> FilesSignature:
    """Return the names, inodes, times and sizes of files and directories, to detect changes."""
    states = set()
    for path in paths:
        try:
            state = os.stat(path)
        except OSError:
            continue
        states.add((path, state.st_ino, state.st_mtime_ns, state.st_ctime_ns, state.st_size))
    return frozenset(states)


async def reload_on_change(
    paths: Callable[[], list[str]], initial: FilesSignature, on_change: Callable[[], Awaitable[None]]
) -> None:
    """Poll files; call `on_change` when they have changed and then been stable for `POLL_INTERVAL`.

    `initial` is their signature at the last load.
    """
    applied = last = initial
    unapplied_polls = 0
    while True:
        await asyncio.sleep(POLL_INTERVAL)
        now = await asyncio.to_thread(lambda: compute_signature(paths()))
        unapplied_polls = 0 if now == applied else unapplied_polls + 1
        if now != applied and (now == last or unapplied_polls >= MAX_UNSTABLE_POLLS):
            applied, unapplied_polls = now, 0
            log.info("a configuration file has changed")
            await on_change()
        last = now
