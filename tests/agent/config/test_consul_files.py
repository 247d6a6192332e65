"""Configuration files that worked with Consul have the same meaning here."""

import json
from pathlib import Path
from typing import Any

import pytest

from agent.config.load import load_config, read_files
from agent.config.schema import SCHEMA
from agent.config.settings import Config, ConfigError
from agent.config.sources import read_sources


def _config(folder: Path, settings: dict[str, Any], *flags: str) -> tuple[Config, list[str]]:
    (folder / "agent.json").write_text(json.dumps(settings))
    return load_config([f"-config-file={folder}/agent.json", f"-data-dir={folder}", "-bind=127.0.0.1", *flags])


LISTENERS = ("dns", "http", "https", "grpc", "grpc_tls", "serf_wan")


@pytest.mark.parametrize("port", [0, -1, -7, "0"])
def test_a_port_of_zero_or_less_is_off(tmp_path: Path, port: int | str) -> None:
    for flags in ((), ("-dev",), ("-server",)):
        ports = _config(tmp_path, {"ports": dict.fromkeys(LISTENERS, port)}, *flags)[0].ports
        assert [getattr(ports, name) for name in LISTENERS] == [-1] * len(LISTENERS)
    assert load_config(["-dev", "-http-port=0", "-dns-port=0"])[0].ports.http == -1


def test_grpc_tls_defaults_to_on_for_servers_and_with_certificates(tmp_path: Path) -> None:
    files = {"cert_file": "a.pem", "key_file": "a.key"}
    assert _config(tmp_path, {})[0].ports.grpc_tls == -1
    assert _config(tmp_path, {}, "-server")[0].ports.grpc_tls == 8503
    assert _config(tmp_path, files)[0].ports.grpc_tls == 8503
    assert _config(tmp_path, {"ports": {"grpc_tls": -1}, **files})[0].ports.grpc_tls == -1


@pytest.mark.parametrize(
    "tls",
    [
        {"cert_file": "a.pem", "key_file": "a.key"},
        {"tls": {"defaults": {"cert_file": "a.pem", "key_file": "a.key"}}},
        {"tls": {"grpc": {"cert_file": "a.pem", "key_file": "a.key"}}, "ports": {"grpc": 8502}},
    ],
)
def test_a_grpc_port_that_used_tls_never_becomes_plaintext(tmp_path: Path, tls: dict[str, Any]) -> None:
    ports = tls.get("ports") or {"grpc": 8502, "https": 8501}
    with pytest.raises(ConfigError, match=r"ports\.grpc no longer speaks TLS.*ports\.grpc_tls"):
        _config(tmp_path, {**tls, "ports": ports}, "-server")
    assert _config(tmp_path, {**tls, "ports": {**ports, "grpc_tls": 8503}}, "-server")[0].ports.grpc == 8502


def test_null_counts_as_unset(tmp_path: Path) -> None:
    assert _config(tmp_path, dict.fromkeys(SCHEMA))[0] == _config(tmp_path, {})[0]
    (tmp_path / "later.json").write_text('{"ports": {"http": null}, "acl": {"default_policy": null, "tokens": null}}')
    earlier = {"ports": {"http": 1}, "acl": {"default_policy": "deny", "tokens": {"default": "x"}}}
    config = _config(tmp_path, earlier, f"-config-file={tmp_path}/later.json")[0]
    assert (config.ports.http, config.acl.default_policy, config.acl.tokens.default) == (1, "deny", "x")


@pytest.mark.parametrize(
    "settings",
    [
        {"retry_join": [""]},
        {"start_join": [" "]},
        {"retry_join_wan": [""]},
        {"primary_gateways": [""]},
        {"auto_encrypt": {"ip_san": [""], "dns_san": [""]}},
        {"telemetry": {"prefix_filter": [""]}},
        {"syslog_facility": "", "enable_syslog": False},
        {"dns_config": {"recursor_strategy": ""}},
        {"gossip_lan": {"gossip_nodes": 0, "suspicion_mult": 0, "retransmit_mult": 0, "probe_interval": "0s"}},
    ],
)
def test_an_empty_templated_value_counts_as_unset(tmp_path: Path, settings: dict[str, Any]) -> None:
    assert _config(tmp_path, settings)[0] == _config(tmp_path, {})[0]


@pytest.mark.parametrize("key", ["allow_write_http_from", "serf_lan_allowed_cidrs"])
def test_an_empty_string_does_not_allow_all_access(tmp_path: Path, key: str) -> None:
    with pytest.raises(ConfigError, match=r"(?i)invalid cidr"):
        _config(tmp_path, {key: [""]})


def test_a_single_server_may_set_both_bootstrap_options(tmp_path: Path) -> None:
    config, warnings = _config(tmp_path, {"server": True, "bootstrap": True, "bootstrap_expect": 1})
    assert config.bootstrap and "bootstrap = true: do not enable unless necessary" in warnings
    assert (
        "bootstrap = true: do not enable unless necessary" in _config(tmp_path, {"bootstrap_expect": 1}, "-server")[1]
    )
    with pytest.raises(ConfigError, match="mutually exclusive"):
        _config(tmp_path, {"server": True, "bootstrap": True, "bootstrap_expect": 3})


def test_single_element_lists_are_unwrapped(tmp_path: Path) -> None:
    settings = {"log_level": ["warn"], "server": [True], "ports": [{"http": [8000]}], "node_name": []}
    config = _config(tmp_path, settings)[0]
    assert (config.log_level, config.server, config.ports.http) == ("WARN", True, 8000)
    with pytest.raises(ConfigError, match="log_level: expected a string"):
        _config(tmp_path, {"log_level": ["warn", "info"]})


def test_a_missing_interface_falls_back_to_the_bind_address(tmp_path: Path) -> None:
    template = '{{ GetInterfaceIP "nowhere9" }}'
    config, warnings = _config(tmp_path, {"advertise_addr": template, "advertise_addr_wan": template})
    assert (config.advertise_addr, config.advertise_addr_wan) == ("127.0.0.1", "127.0.0.1")
    assert f"advertise_addr: {template!r} yields no address; advertising 127.0.0.1" in warnings


def test_tagged_addresses_do_not_hide_the_advertised_one(tmp_path: Path) -> None:
    config = _config(tmp_path, {"tagged_addresses": {"lan": "10.0.0.9", "home": "10.0.0.8"}})[0]
    assert (config.tagged_addresses["lan"], config.tagged_addresses["home"]) == ("127.0.0.1", "10.0.0.8")


def test_a_short_reconnect_timeout_is_accepted(tmp_path: Path) -> None:
    assert _config(tmp_path, {"reconnect_timeout": "5h"})[0].gossip.lan.timing.reap_failed == 5 * 3600


def test_skipped_files_are_reported(tmp_path: Path) -> None:
    for name in ("B.JSON", "a.json", "c.conf"):
        (tmp_path / name).write_text(json.dumps({"data_dir": str(tmp_path), "bind_addr": "127.0.0.1"}))
    for warnings in (load_config([f"-config-dir={tmp_path}"])[1], read_files([("config-dir", str(tmp_path))], "")[1]):
        assert [one.partition(",")[0] for one in warnings if "skipping" in one] == [
            f"skipping file {tmp_path}/B.JSON",
            f"skipping file {tmp_path}/c.conf",
        ]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_on_windows_are_accepted(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "a.json").write_text('{"node_name": "ü"}', encoding)
    assert read_sources([("config-file", f"{tmp_path}/a.json")], "").parsed[0][1] == {"node_name": "ü"}


def test_errors_never_show_a_token(tmp_path: Path) -> None:
    for value in (["secret-a", "secret-b"], {"x": "secret-a"}):
        with pytest.raises(ConfigError) as caught:
            _config(tmp_path, {"acl": {"tokens": {"default": value}}})
        assert "secret" not in str(caught.value)


def test_nothing_of_repeated_stanzas_is_lost(tmp_path: Path) -> None:
    text = 'acl { tokens { default = "a" } } acl { enabled = true tokens { agent = "b" } }'
    acl = load_config(["-dev", "-hcl", text])[0].acl
    assert (acl.enabled, acl.tokens.default, acl.tokens.agent) == (True, "a", "b")
