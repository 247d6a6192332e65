"""Servers without data continue the mesh of an export."""

import pytest

from agent.config.settings import ConfigError
from agent.config.settings_reader import SettingsReader
from agent.config.stanzas.ca import read_initial_trust
from model.structs.trust import decode_trust
from server.query.writes import write_metadata
from server.spiffe.rows import JWT_KEYS
from tests.server.certificate_authority.mesh_server import MeshServer, is_trusted


async def export(server):
    return (await server.call("ConnectCA.ExportTrust")).text


async def test_new_servers_issue_certificates_that_the_old_proxies_trust():
    old, new = MeshServer(), MeshServer()
    assert await export(old) == ""
    await old.ca.initialize()
    first_root = old.root()
    await old.ca.rotate()
    await write_metadata(old, JWT_KEYS, "[]")
    new.lead_anew(initial_trust=decode_trust(await export(old)))
    await new.ca.initialize()

    assert new.ca.trust_domain == old.ca.trust_domain and new.root() == old.root()
    leaf = await new.leaf()
    assert is_trusted(leaf, old.root()) and is_trusted(leaf, first_root)
    assert await export(new) == await export(old) and new.store.metadata.value(JWT_KEYS) == "[]"
    await new.ca.rotate()
    assert is_trusted(await new.leaf(), old.root())


async def test_a_cluster_with_a_root_ignores_the_export():
    old, running = MeshServer(), MeshServer()
    for server in (old, running):
        await server.ca.initialize()
    root = running.root()
    running.lead_anew(initial_trust=decode_trust(await export(old)))
    await running.ca.initialize()
    await running.ca.maintain()
    assert running.root() == root


@pytest.mark.parametrize("text", [None, "", "not base64!", "gA==", "AQID"])
def test_a_file_that_is_no_export_stops_the_start(tmp_path, text):
    if text is not None:
        (tmp_path / "trust").write_text(text)
    with pytest.raises(ConfigError, match=r"connect\.initial_trust_file: "):
        read_initial_trust(SettingsReader({"initial_trust_file": str(tmp_path / "trust")}))
