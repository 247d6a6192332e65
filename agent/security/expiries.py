"""Lists what expires on this agent: its certificates, its CAs and its tokens."""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

import msgspec
from cryptography import x509

from agent.config.settings import Config
from agent.security.tokens import AgentTokens
from model.errors import RpcError
from model.go.errors import go_text
from model.structs.acl import ACLTokenGetRequest
from model.structs.trust import NOTICE, Expiry, ExpiryKind, choose_notice
from rpc.caller import Caller
from rpc.security import Security

FILE_INTERVAL = 60.0
"""Seconds after which the files are read again."""
TOKEN_TIMEOUT = 4.0
_NEW_CERTIFICATE = "Replace the file, then `lictor reload`. `lictor tls cert create` creates one."
_NEW_CA = "Add a new CA to this file on all agents (`lictor tls ca create`), then replace their certificates."
_AUTOMATIC = "The agent renews it automatically; its log says why that fails."


class AgentExpiries:
    """Keeps the list, so that gauges can be set without waiting."""

    def __init__(self, config: Callable[[], Config], security: Security, tokens: AgentTokens, caller: Caller) -> None:
        self._config, self._security, self._tokens, self._caller = config, security, tokens, caller
        self._files: dict[str, Expiry] = {}
        self._by_secret: dict[str, Expiry | None] = {}
        """What the servers have said about each token. An expiration time never changes."""

    async def run(self) -> None:
        """Keep the list current until cancelled."""
        while True:
            await self.refresh()
            await asyncio.sleep(FILE_INTERVAL)

    async def refresh(self, asks_servers: bool = True) -> None:
        """Read the files, and look up the tokens that are new."""
        self._files = await asyncio.to_thread(_read_files, self._config())
        secrets = set(self._list_tokens().values())
        self._by_secret = {secret: expiry for secret, expiry in self._by_secret.items() if secret in secrets}
        if asks_servers:
            await asyncio.gather(*map(self._look_up, secrets - self._by_secret.keys()))

    def list_all(self) -> list[Expiry]:
        """Return the list as of the last `refresh`, with the certificate that is in use now."""
        expiries = [*self._files.values(), *self._list_certificate_in_use()]
        for kind, secret in self._list_tokens().items():
            if (expiry := self._by_secret.get(secret)) is not None:
                advice = f"Create another, and set it with `lictor acl set-agent-token {kind}`; that needs agent:write."
                expiries.append(msgspec.structs.replace(expiry, name=f"the {kind} token", advice=advice))
        return expiries

    def _list_certificate_in_use(self) -> list[Expiry]:
        rules, kind = self._security.rules, ExpiryKind.AGENT_CERTIFICATE
        end, notice = rules.certificate_expiry, choose_notice(rules.certificate_expiry - rules.certificate_start)
        file = self._files.get(self._config().tls.internal_rpc.cert_file)
        if file is None and end:
            return [Expiry(kind, "the automatic certificate", end, notice=notice, advice=_AUTOMATIC)]
        if file is not None and 0 < end < file.not_after:
            advice = f"{file.name} has a newer one: `lictor reload`"
            return [Expiry(kind, "the certificate in use", end, notice=file.notice, advice=advice, is_file=True)]
        return []

    def _list_tokens(self) -> dict[str, str]:
        """Return the secrets by kind, without those that only stand in for the default token."""
        tokens = self._tokens
        own = {"agent": tokens.agent, "dns": tokens.dns, "replication": tokens.replication}
        own["config_file_service_registration"] = tokens.registration_token(from_file=True)
        secrets = {"default": tokens.default} | {kind: text for kind, text in own.items() if text != tokens.default}
        return {kind: secret for kind, secret in secrets.items() if secret and self._config().acl.enabled}

    async def _look_up(self, secret: str) -> None:
        args = ACLTokenGetRequest(
            datacenter=self._config().datacenter,
            token=secret,
            token_id=secret,
            token_id_type="secret",
            allow_stale=True,
        )
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(TOKEN_TIMEOUT):
                token = (await self._caller.call("ACL.TokenRead", args)).token
            if token is not None and token.expiration_time is not None:
                end = token.expiration_time.unix
                notice = min(NOTICE, (end - token.create_time.unix) / 5)
                self._by_secret[secret] = Expiry(ExpiryKind.AGENT_TOKEN, "", end, notice=notice)
            elif token is not None:
                self._by_secret[secret] = None


def _read_files(config: Config) -> dict[str, Expiry]:
    """Return the certificates and the CAs by their paths. Blocks."""
    interfaces = config.tls.internal_rpc, config.tls.https, config.tls.grpc
    files = {item.cert_file: read_certificate_file(item.cert_file) for item in interfaces if item.cert_file}
    return files | {item.ca_file: _read_authority(item.ca_file) for item in interfaces if item.ca_file}


def read_certificate_file(path: str) -> Expiry:
    """Return the first certificate of a chain. Blocks."""
    return _read_file(ExpiryKind.AGENT_CERTIFICATE, path, _NEW_CERTIFICATE)[0]


def _read_authority(path: str) -> Expiry:
    """Return the CA that lasts longest: a file has several during a rotation."""
    return max(_read_file(ExpiryKind.AGENT_CA, path, _NEW_CA), key=lambda expiry: expiry.not_after)


def _read_file(kind: ExpiryKind, path: str, advice: str) -> list[Expiry]:
    try:
        chain = x509.load_pem_x509_certificates(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        problem = go_text(error) if isinstance(error, OSError) else "it is not a certificate"
        advice = "Restore the file: the agent cannot reload or restart without it."
        return [Expiry(kind, path, advice=advice, problem=problem)]
    validities = ((item.not_valid_before_utc.timestamp(), item.not_valid_after_utc.timestamp()) for item in chain)
    return [
        Expiry(kind, path, end, begin, choose_notice(end - begin), advice, is_file=True) for begin, end in validities
    ]
