"""The Terraform provider for Consul builds what `terraform/` describes, finds it unchanged, and removes it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.server.acl.login.tokens import pem, rsa_key
from tests.support.netns import ports_of_its_own
from tests.support.process import Agent, denying
from tests.support.tools import need_installed
from tests.system.clients.fetch import run

PROGRAM = Path(__file__).with_name("terraform")
MANAGEMENT = "10000000-0000-4000-8000-000000000001"


class Terraform:
    """Terraform or OpenTofu with the installed provider, in a folder, against an agent."""

    def __init__(self, program: str, folder: Path, settings: Path, agent: Agent) -> None:
        self._program, self._folder, self._agent = program, folder, agent
        self._environment = {
            "CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}",
            "CONSUL_HTTP_TOKEN": MANAGEMENT,
            "TF_CLI_CONFIG_FILE": str(settings),
        }

    def run(self, *words: str, **variables: str) -> str:
        """Run a command that must succeed, and return its output."""
        environment = {f"TF_VAR_{name}": value for name, value in variables.items()}
        done = run([self._program, *words], self._folder, {**self._environment, **environment}, 250)
        assert done.returncode == 0, done.stdout[-8000:]
        return done.stdout

    def apply(self, **variables: str) -> dict[str, Any]:
        """Apply the configuration, check that a second run would change nothing, and return the outputs."""
        self.run("apply", "-auto-approve", "-no-color", **variables)
        self.check_unchanged(**variables)
        return {name: output["value"] for name, output in json.loads(self.run("output", "-json")).items()}

    def check_unchanged(self, **variables: str) -> None:
        """Fail with the plan unless it is empty."""
        self.run("plan", "-detailed-exitcode", "-no-color", **variables)

    def read(self, path: str) -> Any:
        """Read from the agent."""
        return self._agent.json("GET", f"{path}&token={MANAGEMENT}")

    def wait_for_namespaces(self, *names: str) -> None:
        """Wait until only these namespaces exist."""
        self._agent.until(lambda: tuple(row["Name"] for row in self.read("/v1/namespaces?")) == names)


@pytest.fixture
def terraform(tmp_path: Path) -> Iterator[Terraform]:
    provider = need_installed("terraform-provider-consul")
    program = shutil.which("tofu") or need_installed("terraform")
    (tmp_path / "key.pem").write_text(pem(rsa_key()))
    settings = tmp_path / "settings.tfrc"
    folder = json.dumps(str(Path(provider).parent))
    settings.write_text(f'provider_installation {{\n  dev_overrides {{ "hashicorp/consul" = {folder} }}\n}}\n')
    with (
        ports_of_its_own(),  # No internet, so neither program can fetch anything else.
        denying(tmp_path / "agent", {"tokens": {"initial_management": MANAGEMENT, "agent": MANAGEMENT}}) as agent,
    ):
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={MANAGEMENT}")[0] == 200)
        yield Terraform(program, tmp_path, settings, agent)


@pytest.mark.timeout(900)
def test_terraform_applies_once_and_then_finds_no_changes(tmp_path: Path, terraform: Terraform) -> None:
    shutil.copy(PROGRAM / "main.tf", tmp_path)
    assert terraform.apply() == {"datacenters": ["dc1"], "db": 5432, "services": ["consul", "db"]}
    terraform.run("destroy", "-auto-approve", "-no-color")
    assert terraform.read("/v1/kv/?keys") == []


@pytest.mark.timeout(900)
def test_terraform_applies_changes_and_imports_in_namespaces(tmp_path: Path, terraform: Terraform) -> None:
    shutil.copy(PROGRAM / "namespaces.tf", tmp_path)
    for stage in ("first", "second"):
        names = {"prod": f"prod {stage}", "staging": f"staging {stage}"}
        assert terraform.apply(stage=stage) == {
            **dict.fromkeys(("key", "prefix", "service", "entry", "policy", "role", "token", "method"), names),
            "services": {name: ["db"] for name in names},
        }
    assert terraform.read("/v1/kv/?keys") == []
    assert terraform.read("/v1/namespace/prod?")["ACLs"]["PolicyDefaults"][0]["Name"] == "discover"
    imports = {
        'consul_namespace.team["prod"]': "prod",
        'consul_namespace_policy_attachment.discover["default"]': "default:discover",
        'consul_namespace_role_attachment.guest["prod"]': "prod:guest",
        'consul_config_entry.web["prod"]': "default/prod/service-defaults/web",
    }
    terraform.run("state", "rm", *imports)
    for address, identifier in imports.items():
        terraform.run("import", "-no-color", address, identifier, stage="second")
    terraform.check_unchanged(stage="second")
    terraform.run("destroy", "-auto-approve", "-no-color", stage="second")
    terraform.wait_for_namespaces("default")
