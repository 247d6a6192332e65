"""A client agent with a server's address, its CA and a token gets all other settings from it, and stores them."""

from __future__ import annotations

import base64
import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.certificates import Authority
from tests.support.process import Agent, free_ports

ROOT = "11111111-2222-3333-4444-555555555555"
SERVER, CLIENT = "127.0.45.1", "127.0.45.2"


class Pair:
    """A server that hands out configuration, and a client that wants some."""

    def __init__(self, folder: Path) -> None:
        authority = Authority(folder / "certificates")
        lan, self.rpc = free_ports(2)
        static = {
            "jwt_validation_pub_keys": [pem(rsa_key())],
            "bound_audiences": ["consul"],
            "claim_mappings": {"host": "node_name"},
            "claim_assertions": ['value.node_name == "${node}"'],
        }
        internal = {**authority.files("server", CertificateSpec("server")), "verify_incoming": True}
        self.server = Agent(
            folder / "s",
            [],
            {
                "ports": {"serf_lan": lan, "server": self.rpc},
                "node_name": "s",
                "server": True,
                "bootstrap_expect": 1,
                "data_dir": str(folder / "s" / "data"),
                "performance": {"raft_multiplier": 1},
                "encrypt": base64.b64encode(b"k" * 32).decode(),
                "acl": {
                    "enabled": True,
                    "default_policy": "deny",
                    "tokens": {"initial_management": ROOT, "agent": ROOT},
                },
                "tls": {"internal_rpc": {**internal, "verify_outgoing": True, "verify_server_hostname": True}},
                "auto_config": {"authorization": {"enabled": True, "static": static}},
            },
            host=SERVER,
        )
        self.client = Agent(
            folder / "c",
            [],
            {
                "ports": {"serf_lan": lan, "server": self.rpc},
                "node_name": "c",
                "data_dir": str(folder / "c" / "data"),
                "tls": {"defaults": {"ca_file": authority.ca, "verify_outgoing": True}},
                "auto_config": {"enabled": True, "server_addresses": [f"{SERVER}:{self.rpc}"]},
            },
            host=CLIENT,
        )

    def introduce(self, token: str) -> None:
        """Give the client another token for its next start."""
        settings = json.loads(self.client.config.read_text())
        settings["auto_config"]["intro_token"] = token
        self.client.config.write_text(json.dumps(settings))

    def members(self) -> set[str]:
        """The members that the client knows of."""
        return {one["Name"] for one in self.client.json("GET", f"/v1/agent/members?token={ROOT}") or ()}

    def tokens(self) -> list[dict[str, Any]]:
        return list(self.server.json("GET", f"/v1/acl/tokens?token={ROOT}"))


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    found = Pair(tmp_path)
    found.server.start()
    try:
        found.server.ready()
        yield found
    finally:
        for agent in (found.client, found.server):
            if agent.process is not None:
                agent.stop(signal.SIGKILL)


def test_a_token_is_all_that_a_new_node_needs(pair: Pair) -> None:
    known = {one["AccessorID"] for one in pair.tokens()}
    pair.introduce(sign(usual(aud="consul", host="another")))
    pair.client.start()
    pair.client.until(lambda: "do not match the request" in pair.client.log.read_text())
    pair.client.stop()
    assert {one["AccessorID"] for one in pair.tokens()} == known

    pair.introduce(sign(usual(aud="consul", host="c")))
    pair.client.start()
    pair.client.until(lambda: pair.members() == {"c", "s"})
    (made,) = [one for one in pair.tokens() if one["AccessorID"] not in known]
    assert (made["NodeIdentities"], made["Local"]) == ([{"NodeName": "c", "Datacenter": "dc1"}], True)
    pair.client.until(lambda: pair.server.json("GET", f"/v1/catalog/node/c?token={ROOT}"))

    pair.introduce("void")  # The stored settings are enough for a restart.
    pair.client.stop()
    pair.client.start()
    pair.client.until(lambda: pair.members() == {"c", "s"})
    assert len(pair.tokens()) == len(known) + 1
    reloaded = pair.client.request("PUT", f"/v1/agent/reload?token={ROOT}")
    assert reloaded[0] == 200, reloaded
