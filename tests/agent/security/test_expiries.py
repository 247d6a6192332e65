"""What expires on an agent."""

import time
from types import SimpleNamespace

from agent.config.load import read_files
from agent.security.expiries import AgentExpiries
from agent.security.tokens import AgentTokens
from mesh.identity.agent_ca import create_authority
from model.go.time import GoTime
from model.structs.acl import ACLToken
from model.structs.trust import DAY
from rpc.security import Security, TlsRules


async def test_files_and_tokens_are_listed(tmp_path):
    now, asked = time.time(), []
    (tmp_path / "ca.pem").write_text("".join(create_authority(now, days).certificate for days in (5, 700)))
    (tmp_path / "a.hcl").write_text(
        f'data_dir = "{tmp_path}"\nbind_addr = "127.0.0.1"\ntls {{ defaults {{ ca_file = "{tmp_path}/ca.pem" }} }}\n'
        'acl { enabled = true, tokens { agent = "ending", default = "lasting" } }'
    )
    config = read_files([("file", str(tmp_path / "a.hcl"))], "")[0]

    async def call(method, args):
        asked.append(args.token_id)
        end = GoTime.from_unix(now + DAY) if args.token_id == "ending" else None
        return SimpleNamespace(token=ACLToken(create_time=GoTime.from_unix(now - 9 * DAY), expiration_time=end))

    rules = TlsRules(certificate_start=now, certificate_expiry=now + 3 * DAY)
    tokens = AgentTokens(config.acl, None)
    expiries = AgentExpiries(lambda: config, Security(rules), tokens, SimpleNamespace(call=call))
    for _ in range(2):
        await expiries.refresh()
    found = [
        (item.name, round((item.not_after - now) / DAY), round(item.notice / DAY, 2)) for item in expiries.list_all()
    ]
    assert found == [(f"{tmp_path}/ca.pem", 700, 30), ("the automatic certificate", 3, 0.25), ("the agent token", 1, 2)]
    assert sorted(asked) == ["ending", "lasting"]
