"""Settings that are accepted, but do not do what their author may expect."""

import os
from pathlib import Path

import pytest

from agent.config.load import load_config
from agent.config.settings import ConfigError


def load_warnings(*words: str) -> str:
    return "\n".join(load_config(["-dev", *words])[1])


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ('telemetry { prefix_filter = ["raft"] }', "Filter rule must begin with"),
        ('auto_encrypt { ip_san = ["x"] }', 'Cannot parse ip "x"'),
        ("auto_encrypt { allow_tls = true }", "verify_incoming should be enabled"),
        ('tls { https { key_file = "x" } }', "tls.https has only one of"),
        ("tls { grpc { verify_incoming = true } }", "tls.grpc.verify_incoming has no effect"),
        ('advertise_addr_wan_ipv4 = "127.0.0.2"', "agents use 127.0.0.2 from advertise_addr_wan_ipv4"),
        ("ports { sidecar_min_port = 30000 }", "no port can be assigned"),
        ('connect { ca_config { leaf_cert_ttl = "1s" } }', "a new cluster cannot start"),
        ('primary_datacenter = "a.b"', "no datacenter can have the name"),
        ("server = true limits { rpc_rate = 5 }", "no effect on a server"),
        ('alt_domain = "service.consul"', "ambiguous"),
        ('domain = "."', "answers no DNS queries"),
        ('service { name = "a" port = 1 connect { sidecar_service { proxy { mode = "x" } } } }', "proxy.mode must"),
        ('service { name = "a" proxy { mesh_gateway { mode = "Local" } } }', "mesh_gateway.mode must"),
    ],
)
def test_an_ineffective_setting_is_reported(text: str, warning: str) -> None:
    assert warning in load_warnings("-hcl", text)


def test_an_overridden_fragment_is_reported() -> None:
    words = ("-hcl", "ports { http = 1 }", "-hcl", "ports { http = 2 }")
    assert not load_warnings(*words)
    assert "ports.http of -hcl is overridden" in load_warnings(*words, "-http-port=3")


def test_a_broken_link_is_reported(tmp_path: Path) -> None:
    (tmp_path / "acl.hcl").symlink_to("missing.hcl")
    assert "link to a missing file" in load_warnings(f"-config-dir={tmp_path}")


def test_subdirectories_of_ca_path_beside_files_are_reported(tmp_path: Path) -> None:
    words = ("-hcl", f'tls {{ https {{ ca_path = "{tmp_path}" }} }}')
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub/linked.pem").touch()
    (tmp_path / "ca.pem").symlink_to("sub/linked.pem")  # As in a volume of Kubernetes.
    assert not load_warnings(*words)
    (tmp_path / "sub/retired.pem").touch()
    assert f"does not trust {tmp_path}/sub/retired.pem" in load_warnings(*words)


def test_half_a_key_pair_is_an_error_with_verify_incoming() -> None:
    with pytest.raises(ConfigError, match="set both"):
        load_warnings("-hcl", 'tls { grpc { key_file = "x" verify_incoming = true } }')


def test_two_sources_of_the_ui_are_an_error_without_dev() -> None:
    assert not load_warnings("-ui", "-ui-dir=x")
    with pytest.raises(ConfigError, match="please provide only one"):
        load_config(["-data-dir=x", "-bind=127.0.0.1", "-ui", "-ui-dir=x"])


def test_an_empty_path_and_a_skipped_pipe_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    os.mkfifo("acl.hcl")
    warnings = load_warnings("-config-dir=")
    assert "-config-dir is empty" in warnings and "acl.hcl, it is not a regular file" in warnings


def test_plain_grpc_beside_a_certificate_is_reported() -> None:
    words = ("-dev=false", "-data-dir=x", "-bind=127.0.0.1", "-grpc-port=8502", '-hcl=cert_file = "a" key_file = "b"')
    assert "ports.grpc does not use TLS" in load_warnings(*words)
    assert "ports.grpc does not use TLS" not in load_warnings(*words, "-grpc-tls-port=8503")
