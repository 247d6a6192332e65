"""Files, flags and their errors."""

import json
from pathlib import Path

import pytest

from agent.config.definitions.files import parse_service
from agent.config.load import load_config
from agent.config.settings import ConfigError
from rpc.contexts import can_choose_groups


def test_dev_mode_needs_no_configuration() -> None:
    config, warnings = load_config(["-dev"])
    assert config.server and config.bootstrap and config.ui and config.bind_addr == "127.0.0.1"
    assert config.ports.http == 8500 and not warnings


def test_files_are_merged_in_order_and_flags_win(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text(json.dumps({"node_name": "a", "retry_join": ["x"], "ports": {"http": 1}}))
    (tmp_path / "b.hcl").write_text(
        'node_name = "b"\nretry_join = ["y"]\nports { dns = 2 }\nservice { name = "web" port = 80 }\nserver = true'
    )
    (tmp_path / "c.txt").write_text("ignored")
    config, _ = load_config([f"-config-dir={tmp_path}", "--data-dir", str(tmp_path), "-http-port=9", "-ui=false"])
    assert (config.node_name, config.retry_join, config.server) == ("b", ["x", "y"], True)
    assert (config.ports.http, config.ports.dns) == (9, 2)
    assert config.services == [{"name": "web", "port": 80}]
    assert not config.ui


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        ([], "data_dir cannot be empty"),
        (["-dev", "-hcl=check_output_max_size = 0"], "check_output_max_size must be positive"),
        (["-dev", "-nonsense"], "flag provided but not defined: -nonsense"),
        (["-dev", "-htp-port=1"], "did you mean -http-port"),
        (["-dev", "-http-port=x"], 'invalid value "x" for flag -http-port'),
        (["-dev", "extra"], "Unexpected argument"),
        (["-dev", "-config-file=/nonexistent.json"], "no such file"),
        (["-dev", "-datacenter=a b"], "datacenter can only contain"),
        (["-dev", "-bind=nowhere"], "bind_addr"),
        (["-data-dir=/tmp", "-bootstrap-expect=3"], "requires 'server = true'"),
        (["-dev", "-node-id=zzz"], "is not a UUID"),
        (["-dev", "-hcl", 'dns_config { node_ttl = "soon" }'], "dns_config.node_ttl"),
        (["-dev", "-hcl", "ports { http = 70000 }"], "ports.http"),
        (
            ["-dev", "-hcl", 'tls { https { tls_ecdh_curves = "x25519" } }'],
            "tls.https.tls_ecdh_curves: unsupported group",
        ),
        (
            ["-dev", "-hcl", 'tls { defaults { tls_ecdh_curves = "X25519" tls_min_version = "TLSv1_1" } }'],
            "tls.defaults.tls_ecdh_curves needs a tls_min_version of at least TLSv1_2",
        ),
        (["-dev", "-node-meta=bad key:x"], "node_meta invalid: Couldn't load metadata pair ('bad key', 'x')"),
        (["-dev", "-node-meta=consul-x:y"], "reserved for internal use"),
        (["-dev", "-encrypt=short"], "encrypt has invalid key"),
        (["-dev", "-encrypt=c2hvcnQ="], "it has 5 bytes"),
        (["-dev", "-protocol=99"], "protocol: version 99"),
        (["-dev", "-raft-protocol=1"], "raft_protocol version 1"),
        (["-dev", "-recursor=127.0.0.1:x"], "recursors: '127.0.0.1:x'"),
        (["-dev", "-serf-lan-port=0"], "ports.serf_lan must be a valid port"),
        (["-dev", "-hcl", 'reconnect_timeout = "soon"'], "reconnect_timeout: invalid duration"),
        (["-dev", "-hcl", 'check { name = "c" http = "http://x" }'], "checks[0]: Interval must be > 0"),
        (
            ["-dev", "-hcl", 'check { name = "c" http = "http://x" interval = "10 s" }'],
            'checks[0]: time: unknown unit " s" in duration "10 s"; it must be numbers with units, such as "10s"',
        ),
        (["-dev", "-hcl", 'service { name = "w" port = "80" }'], "services[0]: port must be a number, not a string"),
        (["-dev", "-hcl", 'service { name = "w" weights { passing = 0 } }'], "services[0]: Invalid Weights"),
        (
            ["-dev", "-hcl", 'service { name = "a" check { check_id = "x" ttl = "1s" } }'],
            "invalid config key check.check_id",
        ),
        (
            ["-dev", "-hcl", 'feature_gates { bootstrap = { "peering-multiport" = true } }'],
            'unknown feature "peering-multiport" (did you mean peering-multiport-upstreams?)',
        ),
        (
            ["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", "feature_gates { bootstrap = { x = true } }"],
            "feature_gates.bootstrap requires server = true",
        ),
        (
            ["-dev", "-hcl", 'config_entries { bootstrap = [{ kind = "proxy-defaults" name = "wrong" }] }'],
            'invalid name ("wrong"), only "global" is supported',
        ),
    ],
)
def test_errors_name_the_key(argv: list[str], text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config(argv)
    assert text in str(caught.value)


def test_unknown_keys_are_named_with_a_suggestion(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    path.write_text('{"node_nam": "x", "ports": {"htp": 1}}')
    with pytest.raises(ConfigError) as caught:
        load_config(["-dev", f"-config-file={path}"])
    assert "invalid config key node_nam (did you mean node_name?)" in str(caught.value)
    assert "invalid config key ports.htp" in str(caught.value)


def test_errors_in_malformed_files_give_the_position(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    path.write_text('{"node_name": \n "x",,}')
    with pytest.raises(ConfigError, match="line 2"):
        load_config(["-dev", f"-config-file={path}"])
    path = tmp_path / "a.hcl"
    path.write_text("node_name = = 3")
    with pytest.raises(ConfigError, match=r"a\.hcl"):
        load_config(["-dev", f"-config-file={path}"])


def test_keys_without_effect_are_warned_about() -> None:
    _, warnings = load_config(["-dev", "-hcl", 'telemetry { circonus_api_token = "x" } partition = "a"'])
    assert warnings == [
        "configuration key partition is known but has no effect yet",
        "configuration key telemetry.circonus_api_token has no effect: lictor sends no metrics to Circonus",
    ]


def test_files_for_later_consul_versions_are_accepted() -> None:
    text = """
    enable_xds_load_balancing = true
    http_config { read_timeout = "60s" }
    telemetry { certificate { warning_threshold_days = 30 } }
    tls { defaults { verify_server_hostname = true } }
    feature_gates { bootstrap = { "peering-multiport-upstreams" = false } }
    """
    config, warnings = load_config(["-dev", "-hcl", text])
    assert config.tls.verify_server_hostname and config.tls.internal_rpc.verify_outgoing
    assert config.feature_gates == {"peering-multiport-upstreams": False}
    for key in ("enable_xds_load_balancing", "http_config.read_timeout", "telemetry.certificate"):
        assert any(f"configuration key {key} has no effect: " in warning for warning in warnings), key
    config, _ = load_config(["-dev", "-hcl", text + "tls { internal_rpc { verify_server_hostname = false } }"])
    assert not config.tls.verify_server_hostname


def test_key_exchange_groups_apply_to_each_interface() -> None:
    stanza = 'defaults { tls_ecdh_curves = "X25519MLKEM768, X25519" } https { tls_ecdh_curves = "P-384" }'
    config, warnings = load_config(["-dev", "-hcl", f"tls {{ {stanza} }}"])
    assert config.tls.internal_rpc.groups == ["X25519MLKEM768", "X25519"] and config.tls.https.groups == ["P-384"]
    ignored = [text for text in warnings if text.startswith("tls_ecdh_curves has no effect on tls.")]
    assert len(ignored) == (0 if can_choose_groups(config.tls.grpc.groups) else 2)


def test_errors_detected_only_at_startup_pass_validation(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    from agent.cli.run import run

    path = tmp_path / "a.hcl"
    path.write_text(f'data_dir = "{tmp_path}"\nbind_addr = "127.0.0.1"\nnode_id = "nope"\nservice {{ port = 1 }}')
    assert run(["validate", str(path)]) == 0
    assert "Configuration is valid!" in capsys.readouterr().out
    with pytest.raises(ConfigError, match="node_id"):
        load_config([f"-config-file={path}"])


def test_recursors_accept_ipv4_and_ipv6_with_optional_ports() -> None:
    for text in ("8.8.8.8", "8.8.8.8:5353", "::1", "[::1]:53"):
        assert load_config(["-dev", f"-recursor={text}"])[0].recursors == [text]


def test_repeated_blocks_are_merged() -> None:
    text = """
        services {
          name = "web"
          checks { id = "a" ttl = "3s" }
          checks { id = "b" ttl = "4s" }
          connect { sidecar_service { proxy { upstreams { destination_name = "db" local_bind_port = 9 } } } }
        }
        services { name = "db" tagged_addresses { lan { address = "127.0.0.1" port = 5 } } }
        node_meta { a = "1" }
        node_meta { b = "2" }
        dns_config { service_ttl { "*" = "2s" } service_ttl { web = "3s" } }
        ports { dns = 1234 }
        ports { http = 1235 }
    """
    config, _ = load_config(["-dev", "-hcl", text])
    assert (config.ports.dns, config.ports.http) == (1234, 1235)
    assert config.node_meta == {"a": "1", "b": "2"}
    assert config.dns.service_ttl == {"*": 2.0, "web": 3.0}
    web, db = (parse_service(raw) for raw in config.services)
    assert [check.check_id for check in web.checks or ()] == ["a", "b"]
    assert web.connect and web.connect.sidecar_service and web.connect.sidecar_service.proxy
    assert [one.destination_name for one in web.connect.sidecar_service.proxy.upstreams or ()] == ["db"]
    assert db.name == "db" and db.tagged_addresses and db.tagged_addresses["lan"].port == 5


def test_hcl_errors_give_line_and_column(tmp_path: Path) -> None:
    path = tmp_path / "a.hcl"
    path.write_text('server = true\nservice {\n  name = "web\n}\n')
    with pytest.raises(ConfigError, match=r"a\.hcl: line 3, column 10: the string is not closed"):
        load_config(["-dev", f"-config-file={path}"])
