"""`auto_config`: a client agent that has only a token gets its configuration from the servers.

`obtain_auto_config` runs before the agent's parts are created, which depend on the configuration. It returns defaults
for the agent's own settings, and the first certificate. Both are stored in the data directory, as the token is often
valid for one start only. The servers' side is in `offers`.
"""

import asyncio
import base64
import logging
import os
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from agent.cluster.join import discover_addresses
from agent.config.settings import Config, ConfigError
from agent.config.stanzas.tls import to_current_version_name
from agent.security.auto_encrypt import (
    INITIAL_TRUST_DOMAIN,
    InitialCertificate,
    KnownServers,
    call_until_reply,
    certificate_request,
    find_rpc_address,
    server_address,
)
from eventloop.threads import run_detached
from mesh import naming
from model.codec.wire import WireError, pack, unpack
from model.durable_files import write_atomically
from model.go.errors import go_text
from model.structs.auto_config import (
    AutoConfigRequest,
    AutoConfigResponse,
    AutoConfigSettings,
    AutoConfigTls,
)
from model.structs.connect import IndexedCARoots, IssuedCert
from rpc.dial import Dialer
from rpc.security import Security, TlsRules

log = logging.getLogger("lictor.agent.auto_config")

FILE = "introduction.json"
"""Stored next to Consul's `auto-config.json`, which has a different format and is kept for a rollback to Consul."""
TOKEN_VARIABLE = "CONSUL_INTRO_TOKEN"
MAX_TOKEN = 64 << 10
TOKEN_INTERVAL = 5.0
"""Seconds between two attempts to read the file with the token."""


class AutoConfigResult(msgspec.Struct, frozen=True):
    """The servers' reply, packed in `response`, and the key (PEM) of the agent's certificate."""

    node: str
    datacenter: str
    key: str
    response: str

    @property
    def reply(self) -> AutoConfigResponse:
        """The unpacked reply. Raises WireError."""
        return unpack(AutoConfigResponse, base64.b64decode(self.response))

    @property
    def settings(self) -> dict[str, Any]:
        """The servers' settings, with the keys of configuration files."""
        return to_settings(self.reply.config or AutoConfigSettings())

    @property
    def agent_token(self) -> str:
        """The agent's ACL token."""
        acl = (self.reply.config or AutoConfigSettings()).acl
        return acl.tokens.agent if acl is not None and acl.tokens is not None else ""

    @property
    def initial_certificate(self) -> InitialCertificate:
        """The certificate, its key and the CAs."""
        auto_config_reply = self.reply
        tls = (auto_config_reply.config or AutoConfigSettings()).tls or AutoConfigTls()
        return InitialCertificate(
            self.key,
            auto_config_reply.certificate or IssuedCert(),
            auto_config_reply.ca_roots or IndexedCARoots(),
            auto_config_reply.extra_ca_certificates or [],
            tls.verify_server_hostname,
        )

    @property
    def is_valid(self) -> bool:
        """Whether the certificate is valid; without it, servers accept only `auto_config` requests."""
        return self.initial_certificate.issued.valid_before.unix > time.time()


class StoredAutoConfig:
    """The result of `auto_config` while the agent runs: its file always has the current certificate."""

    def __init__(
        self,
        config: Callable[[], Config],
        data_dir: Path | None,
        result: AutoConfigResult,
        known_servers: KnownServers,
        on_settings: Callable[[dict[str, Any]], Awaitable[None]],
    ) -> None:
        """`on_settings` gets the settings of a new result that has another token."""
        self._config = config
        self._known_servers = known_servers
        self._on_settings = on_settings
        self._data_dir = data_dir
        self._result = result
        self._is_used = False

    async def get_certificate(self) -> InitialCertificate:
        """Return the stored certificate at the first call, if it is valid; otherwise request a new one."""
        was_used, self._is_used = self._is_used, True
        if was_used or not self._result.is_valid:
            previous = self._result
            self._result = await request_auto_config(self._config(), self._data_dir, previous, self._known_servers)
            if self._result.agent_token != previous.agent_token:
                await self._on_settings(self._result.settings)
        return self._result.initial_certificate

    async def store_certificate(self, first: InitialCertificate) -> None:
        """Store a renewed certificate, or changed roots."""
        reply = msgspec.structs.replace(self._result.reply, certificate=first.issued, ca_roots=first.roots)
        self._result = msgspec.structs.replace(self._result, key=first.key, response=_encode_reply(reply))
        await _store_result(self._data_dir, self._result)


async def obtain_auto_config(config: Config, data_dir: Path | None) -> AutoConfigResult:
    """Return the stored result for this node, or request one; waits until a server replies.

    `data_dir` is the data directory. Raises ConfigError when there is no token.
    """
    stored = await asyncio.to_thread(_load_result, data_dir, config) if data_dir is not None else None
    if stored is not None and stored.is_valid:
        log.info("using the stored configuration of auto_config")
        return stored
    return await request_auto_config(config, data_dir, stored)


async def request_auto_config(
    config: Config, data_dir: Path | None, previous: AutoConfigResult | None = None, known_servers: KnownServers = list
) -> AutoConfigResult:
    """Request the configuration and store it. Raises ConfigError without an intro token.

    The agent's ACL token in `previous` is sent to the servers, which replace it unless it is still valid.
    """
    first_token = await _wait_for_intro_token(config)
    may_change = await asyncio.to_thread(os.path.isfile, config.auto_config.intro_token_file)
    key = ""

    async def find_addresses() -> list[str]:
        addresses = known_servers()
        for address in await discover_addresses("LAN", config.auto_config.server_addresses):
            try:
                addresses.append(server_address(address, config.ports.server, keep_port=True))
            except ValueError:
                log.warning("skipping an address of auto_config with an invalid port: address=%s", address)
        stored = previous.settings.get("retry_join", ()) if previous is not None else ()
        return addresses + [find_rpc_address(config, address) for address in stored]

    def make_args() -> AutoConfigRequest:
        nonlocal key
        key, request = certificate_request(config, INITIAL_TRUST_DOMAIN)
        secret = config.acl.tokens.agent or (previous.agent_token if previous is not None else "")
        return AutoConfigRequest(
            datacenter=config.datacenter,
            node=config.node_name,
            jwt=read_intro_token(config) if may_change else first_token,
            consul_token=secret,
            csr=request,
            segment=config.gossip.segment,
            no_gossip=not config.gossip.is_enabled,
        )

    rules = TlsRules(server_name=naming.servers_name(config.datacenter, config.domain.rstrip(".")))
    dialer = Dialer(security=Security(rules))
    reply = await call_until_reply(dialer, config, find_addresses, "AutoConfig.InitialConfiguration", make_args)
    result = AutoConfigResult(config.node_name, config.datacenter, key, _encode_reply(reply))
    await _store_result(data_dir, result)
    return result


async def _wait_for_intro_token(config: Config) -> str:
    """Wait for the token, whose file may be a pipe, or be written after the agent's start."""
    while True:
        try:
            return await run_detached(partial(read_intro_token, config))
        except ConfigError as error:
            if not config.auto_config.intro_token_file:
                raise
            log.warning("%s; retrying in %g s", error, TOKEN_INTERVAL)
        await asyncio.sleep(TOKEN_INTERVAL)


def _encode_reply(reply: AutoConfigResponse) -> str:
    return base64.b64encode(pack(reply)).decode()


async def _store_result(data_dir: Path | None, result: AutoConfigResult) -> None:
    if data_dir is None:
        return
    try:
        await asyncio.to_thread(write_atomically, data_dir / FILE, msgspec.json.encode(result))
    except OSError as error:
        log.error("cannot store the configuration of auto_config: error=%s", go_text(error))


def read_intro_token(config: Config) -> str:
    """Return the token that authenticates this agent. Raises ConfigError when there is none."""
    settings = config.auto_config
    token = os.environ.get(TOKEN_VARIABLE) or settings.intro_token
    if not token and settings.intro_token_file:
        try:
            with open(settings.intro_token_file, encoding="utf-8", errors="replace") as file:
                token = file.read(MAX_TOKEN + 1).strip()
        except OSError as error:
            raise ConfigError(f"auto_config.intro_token_file: {go_text(error)}") from None
    if not token:
        raise ConfigError(f"auto_config: intro_token, intro_token_file or {TOKEN_VARIABLE} is required")
    if len(token) > MAX_TOKEN:
        raise ConfigError(f"auto_config: the intro token has more than {MAX_TOKEN} characters")
    return token


def _load_result(data_dir: Path, config: Config) -> AutoConfigResult | None:
    """Return the stored result for this node, if any."""
    try:
        result = msgspec.json.decode((data_dir / FILE).read_bytes(), type=AutoConfigResult)
        if (result.node, result.datacenter) != (config.node_name, config.datacenter):
            return None
        _ = result.initial_certificate  # Raises WireError if it is invalid.
        return result
    except FileNotFoundError:
        return None
    except (OSError, ValueError, WireError, msgspec.DecodeError) as error:
        log.warning(
            "cannot read the stored configuration, asking the servers again: file=%s error=%s", data_dir / FILE, error
        )
        return None


def to_settings(config: AutoConfigSettings) -> dict[str, Any]:
    """Convert the servers' reply to the keys of configuration files; empty values are left out."""
    settings: dict[str, Any] = {"datacenter": config.datacenter, "primary_datacenter": config.primary_datacenter}
    if (acl := config.acl) is not None:
        settings["acl"] = {
            "enabled": acl.enabled,
            "default_policy": acl.default_policy,
            "down_policy": acl.down_policy,
            "enable_key_list_policy": acl.enable_key_list_policy,
            "enable_token_persistence": acl.enable_token_persistence,
            "policy_ttl": acl.policy_ttl,
            "role_ttl": acl.role_ttl,
            "token_ttl": acl.token_ttl,
            "tokens": {"agent": acl.tokens.agent, "default": acl.tokens.default} if acl.tokens is not None else {},
        }
    if (gossip := config.gossip) is not None:
        settings["retry_join"] = gossip.retry_join or []
        if (encryption := gossip.encryption) is not None and encryption.key:
            settings["encrypt"] = encryption.key
            settings["encrypt_verify_incoming"] = encryption.verify_incoming
            settings["encrypt_verify_outgoing"] = encryption.verify_outgoing
    if (tls := config.tls) is not None:
        verification = {"verify_outgoing": tls.verify_outgoing, "verify_server_hostname": tls.verify_server_hostname}
        settings["tls"] = {
            "defaults": {
                "tls_min_version": to_current_version_name(tls.min_version),
                "tls_cipher_suites": tls.cipher_suites,
            },
            # A `false` here would override the agent's own `tls.defaults`.
            "internal_rpc": {key: True for key, is_on in verification.items() if is_on},
        }
    return _drop_empty(settings)


def _drop_empty(settings: dict[str, Any]) -> dict[str, Any]:
    cleaned = {key: _drop_empty(value) if isinstance(value, dict) else value for key, value in settings.items()}
    return {key: value for key, value in cleaned.items() if value not in ("", [], {})}
