"""The `on_demand` block of a service."""

import re

import pytest

from agent.config.definitions.on_demand import OnDemand, parse_on_demand
from agent.config.definitions.services import DefinitionError, expand
from agent.config.load import read_files, read_services
from agent.config.settings import ConfigError
from agent.config.validation import check_config, parse_definitions
from model.go.durations import _HINT

MESH = "port = 80  connect { sidecar_service {} }"


def read(tmp_path, block, rest=MESH, settings="enable_local_script_checks = true"):
    path = tmp_path / "report.hcl"
    path.write_text(f'data_dir = "d"  bind_addr = "127.0.0.1"  {settings}\nservice {{ name = "r"  {rest}  {block} }}')
    config, _ = read_files([("file", str(path))], "")
    check_config(config)
    return parse_definitions(config, lambda _: False).services[0]


def test_a_unit_is_started_and_stopped_by_systemctl():
    start, stop = (("systemctl", "--no-ask-password", verb, "report@a.service") for verb in ("start", "stop"))
    assert parse_on_demand({"unit": "report@a.service"}) == OnDemand(start, stop, 300, 60)


@pytest.mark.parametrize("sidecar", ["", 'meta { own = "1" }'])
def test_the_service_and_its_sidecar_name_the_wake_timeout_in_any_spelling(tmp_path, sidecar):
    rest = f"port = 80  connect {{ sidecar_service {{ {sidecar} }} }}"
    definition = read(tmp_path, 'OnDemand { Unit = "r"  WakeTimeout = "1500ms" }', rest)
    assert [part.service.meta["lictor-wake-timeout"] for part in expand(definition, "n", True, lambda *_: 1)] == [
        "2"
    ] * 2


@pytest.mark.parametrize(
    ("block", "error"),
    [
        ("", "on_demand.start is missing: set unit, or both start and stop"),
        ('start = ["a"]', "on_demand.stop is missing"),
        ('unit = "r"  stop = ["a"]', "on_demand takes either unit, or start and stop"),
        ('unit = "--all"', "on_demand.unit: '--all' is not the name of a systemd unit"),
        ('unit = "*"', "is not the name of a systemd unit"),
        ('start = "a b"  stop = ["a"]', "on_demand.start must be a list of strings"),
        ('start = ["a"]  stop = []', "on_demand.stop names no program"),
        ('unit = "r"  idle_after = 5', 'on_demand.idle_after must be a duration, such as "5m"'),
        ('unit = "r"  idle_after = "5"', "on_demand.idle_after: time: missing unit"),
        ('unit = "r"  idle_timeout = "5s"', "did you mean idle_after"),
        ('unit = "r"  idle_after = "0s"', "on_demand.idle_after must be positive"),
        ('unit = "r"  wake_timeout = "2h"', "on_demand.wake_timeout must be at most 3600s"),
        ('unit = "r"  idle = "2h"', "invalid config key service.on_demand.idle"),
    ],
)
def test_an_invalid_block_names_its_field(tmp_path, block, error):
    with pytest.raises(ConfigError, match=re.escape(error)):
        read(tmp_path, f"on_demand {{ {block} }}")


@pytest.mark.parametrize(
    ("rest", "error"), [("port = 80", "sidecar_service"), ("connect { sidecar_service {} }", "port")]
)
def test_it_needs_a_sidecar_and_a_port(tmp_path, rest, error):
    with pytest.raises(ConfigError, match=f"on_demand needs .*{error}"):
        read(tmp_path, 'on_demand { unit = "r" }', rest)


def test_commands_need_the_permission_of_scripts_and_the_agents_own_files(tmp_path):
    with pytest.raises(DefinitionError, match="enable_local_script_checks"):
        read(tmp_path, 'on_demand { unit = "r" }', settings="")
    with pytest.raises(ConfigError, match="must be in the agent's own files"):
        read_services([("file", str(tmp_path / "report.hcl"))], "")


def test_the_syntax_of_durations_is_explained_once(tmp_path):
    with pytest.raises(ConfigError) as raised:
        read(tmp_path, 'on_demand { unit = "r"  idle_after = "1d" }')
    assert str(raised.value).count(_HINT) == 1
