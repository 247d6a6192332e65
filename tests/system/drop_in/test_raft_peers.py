"""How the members of Raft are listed."""

import json
import signal
import uuid
from pathlib import Path

from tests.support.process import free_ports

CONFIGURATION = "operator/raft/configuration?stale"


def test_a_server_that_gossip_does_not_know_has_no_protocol_version(lictor_only, lab):
    """Consul has the same values, but no stale reads before its first leader."""
    server = lab.start_server()
    (own,) = server.get(CONFIGURATION)["Servers"]
    server.stop(signal.SIGKILL)
    missing = {"id": str(uuid.uuid4()), "address": f"127.0.0.1:{free_ports(1)[0]}"}
    peers = [{"id": own["ID"], "address": own["Address"]}, missing]
    Path(server.settings["data_dir"], "raft", "peers.json").write_text(json.dumps(peers))
    server.start()
    rows = server.until(lambda: server.get(CONFIGURATION)["Servers"])
    assert {row["Node"]: row["ProtocolVersion"] for row in rows} == {own["Node"]: "3", "(unknown)": "unknown"}
