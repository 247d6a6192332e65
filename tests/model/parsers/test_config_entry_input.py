"""Configuration entries as the newest clients write them: unset fields are no reason to reject them."""

from typing import Any

import pytest

from model.go.weak_decode import WeakError
from model.parsers.config_entry_input import parse_entry

UNSET = {"Headers": [], "JWT": None, "ExtProc": None, "ExtAuthz": None}


def route(**filters: Any) -> dict[str, Any]:
    services = [{"Name": "web", "Filters": UNSET}]
    return {"Kind": "http-route", "Name": "r", "Rules": [{"Filters": {**UNSET, **filters}, "Services": services}]}


def test_keys_without_a_value_are_accepted() -> None:
    assert parse_entry(route()).rules[0].services[0].name == "web"
    listeners = [{"Name": "l", "Port": 80, "Protocol": "http", "TLS": {"MinVersion": "TLSv1_2"}}]
    gateway = {"Kind": "api-gateway", "Name": "gw", "TLS": {"Enabled": False}, "Listeners": listeners}
    assert parse_entry(gateway).listeners[0].tls.min_version == "TLSv1_2"


@pytest.mark.parametrize(
    ("entry", "key"),
    [
        (route(ExtProc=[{"Enabled": True}]), "ExtProc"),
        (route(ExtAuthz={"Enabled": False}), "ExtAuthz"),
        ({"Kind": "http-route", "Name": "r", "JWT": None}, "JWT"),
    ],
)
def test_keys_with_a_value_are_refused_by_name(entry: dict[str, Any], key: str) -> None:
    with pytest.raises(WeakError, match=f'invalid config key ".*{key}"'):
        parse_entry(entry)
