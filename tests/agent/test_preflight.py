"""Definition files that work with Consul do not prevent startup, and those that would are detected beforehand."""

import json
from pathlib import Path
from typing import Any

import pytest

from agent.preflight import StartCheckResult, check_files
from agent.services.file_updates import apply_updates
from agent.services.registration_store import RegistrationStore
from model.structs.catalog import NodeService


def _judged(folder: Path, **settings: Any) -> StartCheckResult:
    path = folder / "agent.json"
    path.write_text(json.dumps({"data_dir": str(folder / "data"), "bind_addr": "127.0.0.1", **settings}))
    return check_files([("config-file", str(path))], "")


@pytest.mark.parametrize(
    ("settings", "obstacle"),
    [
        ({"check": {"name": "a", "service_id": "api", "ttl": "1s"}}, 'ServiceID "api" does not exist'),
        ({"check": {"name": "a", "args": ["true"], "interval": "1s"}}, "Scripts are disabled on this agent"),
        ({"check": {"ttl": "1s"}}, "CheckID missing"),
        ({"service": {"port": 1}}, "Missing service name"),
        ({"node_id": "nope"}, "node_id"),
        ({"acl": {"default_policy": "maybe"}}, "acl.default_policy"),
        ({"verify_outgoing": True, "ca_file": "/nowhere/ca.pem"}, "ca_file"),
    ],
)
def test_errors_that_would_prevent_startup_are_detected(
    tmp_path: Path, settings: dict[str, Any], obstacle: str
) -> None:
    (found,) = _judged(tmp_path, **settings).errors
    assert obstacle in found


def test_a_check_may_belong_to_a_service_registered_through_the_api(tmp_path: Path) -> None:
    apply_updates([RegistrationStore(tmp_path / "data").encode_service(NodeService(id="api", service="api"))])
    assert _judged(tmp_path, check={"name": "a", "service_id": "api", "ttl": "1s"}).errors == []
