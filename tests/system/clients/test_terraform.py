"""The Terraform provider for Consul builds what `terraform/main.tf` describes, finds it unchanged, and removes it."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.server.acl.login.tokens import pem, rsa_key
from tests.support.netns import ports_of_its_own
from tests.support.process import denying
from tests.support.tools import need_installed
from tests.system.clients.fetch import run

PROGRAM = Path(__file__).with_name("terraform")
MANAGEMENT = "10000000-0000-4000-8000-000000000001"


@pytest.mark.timeout(900)
def test_terraform_applies_once_and_then_finds_no_changes(tmp_path: Path) -> None:
    provider = need_installed("terraform-provider-consul")
    program = shutil.which("tofu") or need_installed("terraform")
    shutil.copy(PROGRAM / "main.tf", tmp_path)
    (tmp_path / "key.pem").write_text(pem(rsa_key()))
    settings = tmp_path / "settings.tfrc"
    folder = json.dumps(str(Path(provider).parent))
    settings.write_text(f'provider_installation {{\n  dev_overrides {{ "hashicorp/consul" = {folder} }}\n}}\n')
    with (
        ports_of_its_own(),  # No internet, so neither program can fetch anything else.
        denying(tmp_path / "agent", {"tokens": {"initial_management": MANAGEMENT, "agent": MANAGEMENT}}) as agent,
    ):
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={MANAGEMENT}")[0] == 200)
        environment = {
            "CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}",
            "CONSUL_HTTP_TOKEN": MANAGEMENT,
            "TF_CLI_CONFIG_FILE": str(settings),
        }

        def terraform(*words: str) -> tuple[int, str]:
            done = run([program, *words, "-no-color"], tmp_path, environment, 250)
            return done.returncode, done.stdout

        code, said = terraform("apply", "-auto-approve")
        assert code == 0, said[-5000:]
        outputs = json.loads(run([program, "output", "-json"], tmp_path, environment, 60).stdout)
        assert {name: output["value"] for name, output in outputs.items()} == {
            "datacenters": ["dc1"],
            "db": 5432,
            "services": ["consul", "db"],
        }
        code, said = terraform("plan", "-detailed-exitcode")
        assert code == 0, f"a second run wants to change something:\n{said[-5000:]}"
        code, said = terraform("destroy", "-auto-approve")
        assert code == 0, said[-5000:]
        assert agent.request("GET", f"/v1/kv/?keys&token={MANAGEMENT}") == (200, b"[]")
