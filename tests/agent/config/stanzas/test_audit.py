"""The `audit` stanza."""

from pathlib import Path

import pytest

from agent.config.load import load_config
from agent.config.settings import AuditSink, ConfigError, LogFile

STANZA = """
audit {
  enabled = true
  sink "My sink" {
    type = "file"
    format = "json"
    path = "/var/log/audit.json"
    delivery_guarantee = "best-effort"
    rotate_duration = "1h"
    rotate_max_files = 15
    rotate_bytes = 25165824
    mode = "0640"
  }
}
"""


def _sinks(folder: Path, text: str) -> list[AuditSink]:
    file = folder / "audit.hcl"
    file.write_text(text)
    config, warnings = load_config(["-data-dir=/tmp", "-bind=127.0.0.1", f"-config-file={file}"])
    assert not [warning for warning in warnings if "audit" in warning]
    return config.audit_sinks


def test_a_stanza_is_read(tmp_path: Path) -> None:
    file = LogFile(path="/var/log/audit.json", rotate_bytes=25165824, rotate_seconds=3600.0, max_files=15)
    assert _sinks(tmp_path, STANZA) == [AuditSink("My sink", file, 0o640)]
    assert _sinks(tmp_path, STANZA.replace("best-effort", "enforced")) == [AuditSink("My sink", file, 0o640, True)]
    assert _sinks(tmp_path, STANZA.replace("enabled = true", "enabled = false")) == []


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ('"best-effort"', '"always"', "delivery_guarantee: invalid value 'always': it must be one of best-effort"),
        ('"/var/log/audit.json"', '""', "audit.sink.My sink.path cannot be empty"),
        ('"0640"', '"rw"', "'rw' is not an octal file mode"),
        ("rotate_bytes", "rotate_byte", "invalid config key audit.sink.My sink.rotate_byte"),
        ("25165824", "-1", "rotate_bytes cannot be -1"),
    ],
)
def test_errors_name_invalid_settings(tmp_path: Path, old: str, new: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        _sinks(tmp_path, STANZA.replace(old, new))


def test_an_audit_log_needs_a_sink(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"audit\.enabled requires a sink"):
        _sinks(tmp_path, "audit { enabled = true }")
