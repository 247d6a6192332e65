"""Every configuration key that a release documented is still accepted: an agent starts with its old files.

`released/configuration-keys.txt` has the keys of the tables in `docs/configuration.md` of all releases; a release adds
its own, and none is ever taken out.
"""

from pathlib import Path
from typing import Any

import pytest

from agent.config.load import load_config
from agent.config.schema import find_unknown_keys

pytestmark = pytest.mark.smoke

KEYS = (Path(__file__).parent / "released" / "configuration-keys.txt").read_text().split()


def _nested(key: str, value: Any) -> dict[str, Any]:
    """The value below its key, whose last part may have a dot itself (`telemetry.disable_compat_1.9`)."""
    stanza, _, last = key.partition(".disable_compat_")
    parts = [*stanza.split("."), f"disable_compat_{last}"] if last else key.split(".")
    for part in reversed(parts):
        value = {part: value}
    assert isinstance(value, dict)
    return value


def test_no_key_of_a_release_is_unknown() -> None:
    assert len(KEYS) > 380
    assert [problem for key in KEYS for problem in find_unknown_keys(_nested(key, ""))] == []
    assert find_unknown_keys(_nested("connect.nonsense", "")) != []


@pytest.mark.parametrize("key", ["connect.enable_serverless_plugin"])
def test_obsolete_keys_are_reported_and_the_agent_starts(tmp_path: Path, key: str) -> None:
    name, _, last = key.partition(".")
    _, warnings = load_config([f"-data-dir={tmp_path}", "-bind=127.0.0.1", f"-hcl={name} {{ {last} = true }}"])
    assert any(key in warning for warning in warnings)
