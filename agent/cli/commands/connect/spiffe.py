"""`connect ca rotate-jwt-key` and `connect ca trust-domains`."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import print_json, print_table


def rotate_jwt_key(flags: Flags) -> int:
    """Publish a new key for JWT-SVIDs."""
    limit_arguments(flags)
    body = {"Revoke": flags["revoke"]} | ({} if flags["delay"] is None else {"Delay": flags["delay"]})
    key = create_client(flags).put("/v1/connect/ca/rotate-jwt-key", body)
    print(f"Published the key {key['ID']}, which signs from {key['SignsFrom']}")
    if flags["revoke"]:
        print("All earlier keys are revoked. Verifiers outside the mesh accept them until they fetch the keys again.")
    return 0


def list_trust_domains(flags: Flags) -> int:
    """List the federated trust domains."""
    limit_arguments(flags)
    domains = create_client(flags).get("/v1/connect/ca/trust-domains")
    if flags["format"] == "json":
        return print_json(domains)
    rows = [[row["Name"], str(row["Roots"]), str(row["JWTKeys"]), _describe_state(row)] for row in domains]
    print_table([["Name", "Roots", "JWT keys", "State"], *rows])
    return 0


def _describe_state(row: dict[str, Any]) -> str:
    if row["Error"]:
        return f"failing since {row['FailingSince']}: {row['Error']}"
    if not row["URL"]:
        return "fixed roots"
    return f"current, unchanged since {row['ChangedAt']}" if row["ChangedAt"] else "not fetched yet"
