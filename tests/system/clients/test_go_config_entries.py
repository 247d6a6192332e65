"""Every field of every configuration entry that Consul's newest Go client writes is known, or there is a reason.

consul-k8s and the Terraform provider write their entries with that client.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from model.go.weak_decode import WeakError
from model.parsers.config_entry_input import parse_entry
from tests.support.namespaces import namespaces_in_json
from tests.system.clients.fetch import run
from tests.system.clients.go_build import API_SUITE, build

_ENTERPRISE = "Consul Enterprise only"
UNSUPPORTED_KINDS = {
    "control-plane-request-limit": f"{_ENTERPRISE}; `limits.request_limits` is for each agent",
}
_SDS = "certificates by SDS from somebody else's server are for ingress gateways only"
_PLUGIN = "an extension of the service does it for all routes"
UNSUPPORTED_FIELDS = {
    "service-defaults RateLimits": f"{_ENTERPRISE}; the extension lictor/rate-limit does it",
    "service-defaults UpstreamConfig.Overrides.Limits.PassiveHealthCheck": "it stands beside `Limits`",
    "service-defaults UpstreamConfig.Defaults.Limits.PassiveHealthCheck": "it stands beside `Limits`",
    "api-gateway ExtAuthz": _PLUGIN,
    "api-gateway Listeners.TLS.SDS": _SDS,
    "tcp-route Services.TLS": _SDS,
    "http-route Rules.Services.TLS.SDS": _SDS,
    **{
        f"http-route Rules.{place}Filters.{name}": _PLUGIN
        for place in ("", "Services.")
        for name in ("ExtProc", "ExtAuthz")
    },
}
"""Fields that are rejected by name when set."""
_KEY = re.compile(r'invalid config key "([^"]+)"')


def unknown_fields(entry: dict[str, object]) -> set[str]:
    """Return the fields that are rejected while namespaces are enabled."""
    try:
        with namespaces_in_json(True):
            parse_entry(entry)
    except WeakError as error:
        keys = {re.sub(r"\[\d+\]", "", key) for key in _KEY.findall(str(error))}
        return {f"{entry['Kind']} {key}" for key in keys}
    return set()


@pytest.mark.timeout(600)
def test_every_field_is_known(tmp_path: Path) -> None:
    written = run([build(API_SUITE, "./entries", tmp_path / "entries")], tmp_path, {}, 60)
    assert written.returncode == 0, written.stdout[-3000:]
    lines = written.stdout.replace('"Partition":"text"', '"Partition":"default"').splitlines()
    entries = {entry["Kind"]: entry for entry in map(json.loads, lines)}
    assert len(entries) == 19
    for kind in UNSUPPORTED_KINDS:
        with pytest.raises(WeakError, match=f"invalid config entry kind: {kind}"):
            parse_entry(entries.pop(kind))
    assert set().union(*map(unknown_fields, entries.values())) == UNSUPPORTED_FIELDS.keys()
