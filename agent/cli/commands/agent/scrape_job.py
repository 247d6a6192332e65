"""`dashboard -prometheus`: the configuration with which Prometheus scrapes a datacenter, and its token."""

import sys
from typing import Any

from agent.cli.errors import CommandError
from agent.cli.terminal import printable
from agent.diagnostics.findings import shorten
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import format_address
from model.membership import ALL_SEGMENTS
from model.scrapes import (
    HOST_TARGETS_PATH,
    METRICS_AGENT,
    METRICS_PORT,
    METRICS_PORT_TAG,
    POD_TARGETS_PATH,
    TARGETS_PATH,
    read_metrics_port,
)

POLICY = "lictor-metrics"
MAX_NAMED = 10
_RULES = f'agent "{METRICS_AGENT}" {{ policy = "read" }}\n'
_DESCRIPTION = "For Prometheus: reads metrics, and nothing else"
_GRANTS = ("Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies", "ExpirationTime")
_ALIVE, _FAILED = 1, 4


def compose_configuration(api: ApiClient) -> dict[str, Any]:
    """Return the content of prometheus.yml, and warn of agents without the port. Raises CommandError, ApiError."""
    secret = _obtain_token(api)
    members = api.get("/v1/agent/members", segment=ALL_SEGMENTS)
    members = [member for member in members if member["Status"] in (_ALIVE, _FAILED) and member["Port"]]
    servers = [member for member in members if member["Tags"].get("role") == "consul"]
    if not servers:
        raise CommandError("This agent knows no server, or the token may not read their nodes: see `lictor members`")
    if closed := sorted(member["Name"] for member in members if METRICS_PORT_TAG not in member["Tags"]):
        print(
            f"Warning: Prometheus cannot scrape {printable(shorten(closed, MAX_NAMED))} yet. On each, upgrade "
            "lictor to 0.8 or later, put this line into metrics.hcl in its configuration directory, and restart the "
            f"agent (servers one at a time):\n  ports {{ metrics = {METRICS_PORT} }}\n"
            "On Kubernetes, install with -server-metrics instead.",
            file=sys.stderr,
        )
    addresses = sorted(format_address(item["Addr"], read_metrics_port(item["Tags"])) for item in servers)

    def authorize() -> dict[str, Any]:
        # Older versions of Prometheus have no default for `type` in a discovery.
        return {"authorization": {"type": "Bearer", "credentials": secret}} if secret else {}

    def compose_job(suffix: str, path: str, sends_token: bool = True) -> dict[str, Any]:
        return {
            "job_name": f"lictor-{servers[0]['Tags']['dc']}{suffix}",
            "scrape_interval": "15s",
            **(authorize() if sends_token else {}),
            "http_sd_configs": [{"url": f"http://{item}{path}", **authorize()} for item in addresses],
        }

    jobs = [
        compose_job("", TARGETS_PATH),
        compose_job("-envoys", HOST_TARGETS_PATH),
        compose_job("-pods", POD_TARGETS_PATH, sends_token=False),  # A Pod's program could read it.
    ]
    return {"rule_files": ["lictor-alerts*.yml"], "scrape_configs": jobs}


def _obtain_token(api: ApiClient) -> str:
    """Return the secret of the token for Prometheus, which is created on first use; "" if ACLs are off."""
    try:
        policy = next((item for item in api.get("/v1/acl/policies") if item["Name"] == POLICY), None)
        if policy is None:
            policy = api.put("/v1/acl/policy", {"Name": POLICY, "Description": _DESCRIPTION, "Rules": _RULES})
        elif api.get(f"/v1/acl/policy/{policy['ID']}")["Rules"] != _RULES:
            raise CommandError(f"The policy {POLICY} has other rules than `{_RULES.strip()}`: rename or delete it")
        for token in api.get("/v1/acl/tokens", policy=policy["ID"]):
            is_narrow = len(token["Policies"]) == 1 and not any(token.get(field) for field in _GRANTS)
            if is_narrow and token["Description"] == _DESCRIPTION and token.get("SecretID", "<hidden>") != "<hidden>":
                return str(token["SecretID"])
        body = {"Description": _DESCRIPTION, "Policies": [{"ID": policy["ID"]}]}
        return str(api.put("/v1/acl/token", body)["SecretID"])
    except ApiError as error:
        if error.status == 401:
            return ""
        if error.status != 403:
            raise
        raise CommandError(
            f"{error}\nThe token for Prometheus needs acl:write. Run this on a server, or with a management token"
        ) from None
