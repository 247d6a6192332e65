"""docs/configuration.md is generated, and the descriptions behind it agree with what the agent does."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from agent.config.deprecations import REPLACEMENTS
from agent.config.descriptions import KEYS, Varies, describe
from agent.config.keys import RELOADABLE
from agent.config.load import load_config
from agent.config.reference import list_keys, render_reference
from agent.config.settings import Config
from tests.support.tools import ROOT


def test_the_document_is_up_to_date() -> None:
    is_current = (ROOT / "docs" / "configuration.md").read_text() == render_reference()
    assert is_current, "run: python -m agent.config.reference > docs/configuration.md"


def test_every_key_is_described_and_nothing_else() -> None:
    keys = list_keys()
    assert all(describe(key).endswith(".") for key in keys)
    assert set(KEYS) <= set(keys)


def test_deprecated_names_point_to_existing_keys() -> None:
    assert {*REPLACEMENTS, *REPLACEMENTS.values()} <= set(list_keys())


def test_reloadable_settings_and_their_keys_exist() -> None:
    assert set(RELOADABLE) <= set(Config.__struct_fields__)
    keys = list_keys()
    for names in RELOADABLE.values():
        for name in names:
            assert any(f"{key}.".startswith(f"{name}.") for key in keys), name


@pytest.mark.parametrize("role", ["-server=false", "-server=true"])
def test_setting_a_key_to_its_documented_default_changes_nothing(role: str, tmp_path: Path) -> None:
    file = tmp_path / "agent.json"

    def load(settings: Any) -> Config:
        file.write_text(json.dumps(settings))
        return load_config([f"-data-dir={tmp_path}", "-advertise=127.0.0.1", role, f"-config-file={file}"])[0]

    defaults = {key: value for key, (value, _) in KEYS.items() if value is not None and not isinstance(value, Varies)}
    defaults = {key: value for key, value in defaults.items() if not key.startswith(("watches.", "segments."))}
    if role == "-server=true":
        del defaults["ports.grpc_tls"]  # Its description has the default of servers.
    assert len(defaults) > 150
    unset, wrong = load({}), []
    for key, settings in defaults.items():
        for name in reversed(key.split(".")):
            settings = {name: settings}
        if load(settings) != unset:
            wrong.append(key)
    assert not wrong


def test_a_running_agent_does_not_import_the_descriptions() -> None:
    imports = "import sys, agent.cli.commands.agent.start, agent.lifecycle, agent.server_role; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", imports], cwd=ROOT, text=True).split()
    assert "agent.config.keys" in modules and "agent.config.descriptions" not in modules
