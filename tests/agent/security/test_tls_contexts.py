"""How an agent's TLS settings apply to the RPC port when it is reached through mesh gateways."""

from __future__ import annotations

from pathlib import Path

import pytest

from agent.config.load import load_config
from agent.config.settings import ConfigError
from agent.security.tls_contexts import rpc_rules
from mesh.identity.agent_ca import CertificateSpec
from rpc.security import DIALLED_PROTOCOLS
from tests.support.certificates import Authority

SERVER = ("-bind=127.0.0.1", "-server", "-node=s1", "-hcl", "connect { enable_mesh_gateway_wan_federation = true }")


def test_servers_behind_gateways_need_certificates(tmp_path: Path) -> None:
    config, _ = load_config([f"-data-dir={tmp_path}", *SERVER])
    with pytest.raises(ConfigError, match=r"requires TLS: set tls\.internal_rpc\.ca_file, cert_file and key_file"):
        rpc_rules(config)


@pytest.mark.parametrize(
    ("name", "fits"),
    [("s1.server.dc1.consul", True), ("*.server.dc1.consul", True), ("s2.server.dc1.consul", False)],
)
def test_a_certificate_without_the_servers_own_name_is_reported(
    tmp_path: Path, name: str, fits: bool, caplog: pytest.LogCaptureFixture
) -> None:
    files = Authority(tmp_path).files("server", CertificateSpec("server", dns_names=(name,)))
    stanza = " ".join(f'{key} = "{path}"' for key, path in files.items())
    config, _ = load_config([f"-data-dir={tmp_path}", *SERVER, "-hcl", f"tls {{ internal_rpc {{ {stanza} }} }}"])
    rules = rpc_rules(config)
    assert set(rules.through_gateways) == set(DIALLED_PROTOCOLS)
    assert all(context.check_hostname for context in rules.through_gateways.values())
    assert ("its certificate is not valid for s1.server.dc1.consul" in caplog.text) is not fits
