"""The agent's own tokens: from its configuration, or set over HTTP and stored on disk if that is enabled."""

import asyncio
import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from agent.config.settings import AclConfig
from model.codec.wire import Wire
from model.durable_files import StorageError, write_atomically
from model.go.errors import system_text
from rpc.caller import Caller

log = logging.getLogger("lictor.agent")

TOKEN_KINDS = {
    "default": "default",
    "acl_token": "default",
    "agent": "agent",
    "acl_agent_token": "agent",
    "agent_recovery": "agent_recovery",
    "agent_master": "agent_recovery",
    "acl_agent_master_token": "agent_recovery",
    "config_file_service_registration": "config_file_service_registration",
    "dns": "dns",
    "replication": "replication",
    "acl_replication_token": "replication",
}
"""The kinds of tokens, by their names in `/v1/agent/token/`."""
_FILE = "acl-tokens.json"
_MAX_FILE = 64 << 10


class TokenCaller:
    """Adds the token that `token` returns to calls without one."""

    def __init__(self, caller: Caller, token: Callable[[], str]) -> None:
        self._caller = caller
        self._token = token

    async def call(self, method: str, args: Wire) -> Any:
        """Make a call of `model.methods.METHODS` and return its reply. Raises RpcError."""
        if getattr(args, "token", None) == "" and (token := self._token()):
            args = msgspec.structs.replace(args, token=token)
        return await self._caller.call(method, args)


class AgentTokens:
    """The tokens in use. `on_change` is called after every change."""

    def __init__(self, config: AclConfig, data_dir: Path | None) -> None:
        self._configured = config.tokens
        self._file = data_dir / _FILE if data_dir is not None else None
        self._path = self._file if config.enable_token_persistence else None
        self._write_lock = asyncio.Lock()
        self._overrides: dict[str, str] = {}
        """The tokens set over HTTP, by kind; they take precedence over the configuration."""
        self.on_change: list[Callable[[], None]] = []
        self._load()

    def _token_of(self, kind: str) -> str:
        override = self._overrides.get(kind)
        configured: str = getattr(self._configured, kind)
        return configured if override is None else override

    @property
    def default(self) -> str:
        """The token of requests without one."""
        return self._token_of("default")

    @property
    def dns(self) -> str:
        """The token for answering DNS queries."""
        return self._token_of("dns") or self.default

    @property
    def agent(self) -> str:
        """The token with which the agent syncs its node, and deregisters services and checks."""
        return self._token_of("agent") or self.default

    def registration_token(self, from_file: bool) -> str:
        """Return the token that registers services and checks without one of their own."""
        return (from_file and self._token_of("config_file_service_registration")) or self.default

    @property
    def recovery(self) -> str:
        """The token that may manage this agent even without servers; "" for none."""
        return self._token_of("agent_recovery")

    @property
    def replication(self) -> str:
        """The token with which a server of a secondary datacenter replicates ACLs."""
        return self._token_of("replication")

    async def set(self, kind: str, secret: str) -> None:
        """Replace a token; `kind` is a value of `TOKEN_KINDS`. Raises StorageError, leaving the token unchanged."""
        await asyncio.shield(self._set(kind, secret))  # Once it is stored, it must also take effect.

    async def _set(self, kind: str, secret: str) -> None:
        async with self._write_lock:
            if self._path is not None:
                stored = {name: token for name, token in (self._overrides | {kind: secret}).items() if token}
                try:
                    await asyncio.to_thread(write_atomically, self._path, json.dumps(stored).encode())
                except OSError as error:
                    raise StorageError(f"failed to persist the token: {system_text(error)}") from None
            self._overrides[kind] = secret
        self._notify()

    def configure(self, config: AclConfig) -> None:
        """Apply a new configuration. A change of its tokens drops those set over HTTP, unless they are persisted."""
        was_persistent = self._path is not None
        self._path = self._file if config.enable_token_persistence else None
        if config.tokens != self._configured and not (was_persistent and self._path):
            self._overrides.clear()
        self._configured = config.tokens
        if not was_persistent:
            self._load()
        self._notify()

    def _notify(self) -> None:
        for callback in self.on_change:
            callback()

    def _load(self) -> None:
        if self._path is None or not self._path.exists():
            return
        try:
            with open(self._path, "rb") as file:
                stored = msgspec.json.decode(file.read(_MAX_FILE), type=dict[str, str])
        except (OSError, msgspec.DecodeError):  # The error's text might contain a secret.
            log.error("cannot read the stored tokens, using those of the configuration: file=%s", self._path)
            return
        if stored.get("agent_recovery"):
            stored.pop("agent_master", None)  # Its former name.
        persisted = {TOKEN_KINDS[name]: secret for name, secret in stored.items() if name in TOKEN_KINDS and secret}
        self._overrides = persisted | self._overrides
        for kind in persisted:
            if getattr(self._configured, kind):
                log.warning('"%s" token present in both the configuration and persisted token store', kind)
