"""What an agent with `auto_config` remembers for its next start."""

import asyncio
import base64
import os
import stat
import time
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from agent.config.load import load_config
from agent.config.settings import ConfigError
from agent.security import auto_config
from agent.security.auto_config import FILE, AutoConfigResult, StoredAutoConfig, obtain_auto_config
from agent.security.auto_encrypt import AgentCertificate
from agent.security.tls_contexts import AutoTlsCredentials
from model.codec.wire import pack
from model.go.time import GoTime
from model.structs.auto_config import (
    AutoConfigAcl,
    AutoConfigGossip,
    AutoConfigResponse,
    AutoConfigSettings,
    AutoConfigTls,
    AutoConfigTokens,
)
from model.structs.connect import IndexedCARoots, IssuedCert
from tests.agent.security.fake_servers import DOMAIN, Servers

ASKS = 'auto_config { enabled = true server_addresses = ["127.0.0.1"] intro_token = "x" }'


async def test_a_token_is_not_sent_to_unverified_servers(tmp_path: Path) -> None:
    config, _ = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", ASKS])
    with pytest.raises(ConfigError, match="anyone could receive the introduction token"):
        await obtain_auto_config(config, tmp_path)


async def test_a_renewed_certificate_is_saved_for_the_next_start(tmp_path: Path) -> None:
    config, _ = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", ASKS])
    now = time.time()
    answer = AutoConfigResponse(
        config=AutoConfigSettings(acl=AutoConfigAcl(enabled=True, tokens=AutoConfigTokens(agent="secret"))),
        certificate=IssuedCert(
            cert_pem="first", valid_after=GoTime.from_unix(now), valid_before=GoTime.from_unix(now + 3600)
        ),
        ca_roots=IndexedCARoots(active_root_id="root-7", trust_domain=DOMAIN),
    )
    told = AutoConfigResult(config.node_name, config.datacenter, "key", base64.b64encode(pack(answer)).decode())
    kept, taken, servers = (
        StoredAutoConfig(lambda: config, tmp_path, told, list, AsyncMock()),
        list[AutoTlsCredentials](),
        Servers(),
    )
    certificate = AgentCertificate(config, kept.get_certificate, taken.append, kept.store_certificate)
    await certificate.obtain()
    keeping = asyncio.ensure_future(certificate.renew_forever(servers))  # type: ignore[arg-type]
    servers.rotate()
    async with asyncio.timeout(60):
        while not (tmp_path / FILE).exists():
            await asyncio.sleep(0.01)
    keeping.cancel()

    known = await obtain_auto_config(config, tmp_path)  # No server is reachable.
    assert [one.certificate for one in taken] == ["first", "first", "certificate"], "new roots apply at once"
    assert (known.initial_certificate.issued.cert_pem, known.key) == ("certificate", taken[-1].key)
    assert (known.settings, known.agent_token) == (told.settings, "secret")
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600


async def test_a_token_may_be_written_after_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto_config, "TOKEN_INTERVAL", 0.01)
    token = tmp_path / "token"
    config, _ = load_config(
        [
            "-data-dir=/tmp",
            "-bind=127.0.0.1",
            "-hcl",
            ASKS.replace('intro_token = "x"', f'intro_token_file = "{token}"'),
        ]
    )
    asked = asyncio.ensure_future(obtain_auto_config(config, tmp_path))
    assert await asyncio.wait({asked}, timeout=0.1) == (set(), {asked})
    token.write_text("x\n")
    async with asyncio.timeout(60):
        with pytest.raises(ConfigError, match="anyone could receive the introduction token"):  # So the token was found.
            await asked


async def test_after_an_expiry_all_servers_are_asked_and_the_new_token_applies(tmp_path, monkeypatch):
    settings = ASKS.replace('["127.0.0.1"]', '["127.0.0.1:abc", "127.0.0.1"]')
    config, _ = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", settings])
    old = AutoConfigResponse(config=AutoConfigSettings(gossip=AutoConfigGossip(retry_join=["127.0.0.3:8301"])))
    expired = AutoConfigResult(config.node_name, config.datacenter, "key", base64.b64encode(pack(old)).decode())

    async def call(dialer, config, find_addresses, method, make_args):
        assert await find_addresses() == ["127.0.0.2:8300", "127.0.0.1:8300", "127.0.0.3:8300"]
        return AutoConfigResponse(config=AutoConfigSettings(acl=AutoConfigAcl(tokens=AutoConfigTokens(agent="new"))))

    monkeypatch.setattr(auto_config, "call_until_reply", call)
    on_settings = AsyncMock()
    await StoredAutoConfig(lambda: config, tmp_path, expired, lambda: ["127.0.0.2:8300"], on_settings).get_certificate()
    assert on_settings.await_args.args[0]["acl"]["tokens"] == {"agent": "new"}


async def test_a_token_from_a_pipe_serves_every_request(monkeypatch):
    reader, writer = os.pipe()
    os.write(writer, b"piped")
    os.close(writer)
    source = f'auto_config {{ intro_token = "" intro_token_file = "/dev/fd/{reader}" }}'
    config, _ = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", ASKS, "-hcl", source])

    async def call(dialer, config, find_addresses, method, make_args):
        assert [make_args().jwt, make_args().jwt] == ["piped", "piped"]
        return AutoConfigResponse()

    monkeypatch.setattr(auto_config, "call_until_reply", call)
    await auto_config.request_auto_config(config, None)
    os.close(reader)


@pytest.mark.parametrize(("own", "offered"), [("true", False), ("false", True)])
def test_servers_can_only_turn_the_verification_of_their_names_on(own: str, offered: bool) -> None:
    settings = auto_config.to_settings(AutoConfigSettings(tls=AutoConfigTls(verify_server_hostname=offered)))
    tls = f"tls {{ defaults {{ verify_server_hostname = {own} }} }}"
    config, _ = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", ASKS, "-hcl", tls], settings)
    assert config.tls.verify_server_hostname
