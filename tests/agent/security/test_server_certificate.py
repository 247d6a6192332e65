"""A server with the CA's key renews its own certificate."""

import asyncio
import time
from pathlib import Path

from agent.config.load import read_files
from agent.security import server_certificate
from agent.security.server_certificate import DAY, is_current, issue_server_certificate, renew_server_certificate
from mesh.identity.agent_ca import create_authority
from model.generations import KnownGenerations


def test_a_running_server_replaces_its_certificate_after_half_a_year(tmp_path, monkeypatch):
    now = time.time()
    authority = create_authority(now - 400 * DAY, 36_500)
    (tmp_path / "ca.pem").write_text(authority.certificate)
    (tmp_path / "key.pem").write_text(authority.key)
    (tmp_path / "a.hcl").write_text(
        f'server = true\nbind_addr = "127.0.0.1"\ndata_dir = "{tmp_path}"\n'
        f'tls {{ internal_rpc {{ ca_file = "{tmp_path}/ca.pem"\nca_key_file = "{tmp_path}/key.pem" }} }}'
    )
    config = read_files([("file", str(tmp_path / "a.hcl"))], "")[0]
    path = config.tls.internal_rpc.cert_file
    Path(path).write_text(issue_server_certificate(config, now - 200 * DAY).certificate)
    assert is_current(path, now - 30 * DAY) and not is_current(path, now)
    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL", 0)

    async def renew():
        renewed = asyncio.Event()
        task = asyncio.create_task(renew_server_certificate(lambda: config, KnownGenerations(), renewed.set))
        await renewed.wait()
        task.cancel()

    asyncio.run(renew())
    assert is_current(path, now + 170 * DAY)
