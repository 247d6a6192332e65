"""`acl bootstrap` and `acl set-agent-token`."""

import contextlib
import sys
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.acl.common import print_object
from agent.cli.commands.acl.output import TOKEN, format_token
from agent.cli.flags import Flags, limit_arguments
from agent.cli.input_values import read_value
from agent.cli.output import fail
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError

AGENT_TOKENS = ("default", "agent", "recovery", "replication", "config_file_service_registration", "dns")
_PATHS = {"recovery": "agent_recovery"}


def bootstrap(flags: Flags) -> int:
    """Create the first token."""
    limit_arguments(flags, 1)
    body: dict[str, Any] | None = None
    if flags.arguments:
        # Not the secret itself: command lines are visible to other users.
        source = flags.arguments[0]
        secret = read_value(source if source == "-" else f"@{source}", "the token's secret").strip()
        if not secret:
            return fail(f"Error loading the token's secret: {source} is empty")
        body = {"BootstrapSecret": secret}
    return print_object(flags, create_client(flags).put("/v1/acl/bootstrap", body), TOKEN, format_token)


def set_agent_token(flags: Flags) -> int:
    """Set a token of the running agent."""
    if len(flags.arguments) != 2:
        return fail(f"Error: set-agent-token takes a type and a token (got {len(flags.arguments)} arguments)")
    kind, source = flags.arguments
    if kind not in AGENT_TOKENS:
        return fail(f"Error: unknown token type {kind!r}; valid types are {', '.join(AGENT_TOKENS)}")
    secret = read_value(source, "the token").strip()
    api = create_client(flags)
    api.put(f"/v1/agent/token/{_PATHS.get(kind, kind)}", {"Token": secret})
    print(f'ACL token "{kind}" set successfully')
    if kind == "agent":
        _warn_of_other_node(api, secret)
    return 0


def _warn_of_other_node(api: ApiClient, secret: str) -> None:
    """Warn if the agent's new token cannot write the agent's node, e.g. because it was created for another node."""
    as_agent = api.with_token(secret)
    with contextlib.suppress(ApiError):  # This cannot be checked without a leader.
        node = api.get("/v1/agent/self")["Config"]["NodeName"]
        question = [{"Resource": "node", "Access": "write", "Segment": node}]
        answers = as_agent.call("POST", "/v1/internal/acl/authorize", body=question)
        if not answers[0]["Allow"]:
            print(
                f"Warning: this token may not write the node {node}, so the agent cannot register it", file=sys.stderr
            )
