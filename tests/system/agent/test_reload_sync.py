"""A reload retries the registrations that the catalog has rejected."""

from pathlib import Path
from typing import Any

from tests.support.process import denying

ROOT = "10000000-0000-4000-8000-000000000001"
REGISTRAR = "70000000-0000-4000-8000-000000000007"


def test_a_reload_syncs_services_whose_token_has_gained_its_permissions(tmp_path: Path) -> None:
    tokens = {"initial_management": ROOT, "agent": ROOT, "config_file_service_registration": REGISTRAR}
    with denying(tmp_path, {"tokens": tokens}, services=[{"name": "web"}]) as agent:

        def call(method: str, path: str, body: Any = None) -> Any:
            return agent.json(method, f"/v1/{path}?token={ROOT}", body)

        agent.until(lambda: call("GET", "catalog/node/node1")["Node"]["TaggedAddresses"])
        call("PUT", "agent/service/register", {"Name": "first"})  # It returns once the first sync is over.
        assert "web" not in call("GET", "catalog/services")
        call("PUT", "acl/token", {"SecretID": REGISTRAR, "ServiceIdentities": [{"ServiceName": "web"}]})
        call("PUT", "agent/reload")
        call("PUT", "agent/service/register", {"Name": "second"})
        assert "web" in call("GET", "catalog/services")
