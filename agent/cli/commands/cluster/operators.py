"""`cluster operator`: the management tokens of people."""

import getpass
import sys

from agent.cli.client import create_client
from agent.cli.commands.cluster.host import Host
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.stored_token import StoredToken
from http_client.api.blocking import ApiClient
from model.acl.identities import GLOBAL_MANAGEMENT_ID
from model.invitations import NODE_NAME, NODE_NAME_RULE, operator_accessor
from model.uuids import UUID


def operator(flags: Flags) -> int:
    """Print an operator's token, which is created on first use, or delete it."""
    if flags["store"]:
        return _store(flags)
    if len(flags.arguments) != 1 or not NODE_NAME.fullmatch(name := flags.arguments[0]):
        raise CommandError(f"Specify the name of one operator: {NODE_NAME_RULE}")
    api, accessor = create_client(flags), operator_accessor(name)
    if flags["remove"]:
        if not _find_secret(api, accessor):
            raise CommandError(f"There is no operator named {name}: see `lictor acl token list`")
        api.call("DELETE", f"/v1/acl/token/{accessor}")
        print(f"Deleted the token of {name}. Tokens and invitations that were created with it stay valid.")
        return 0
    print(find_or_create_management_token(api, accessor, f"Operator {name}"), flush=True)
    print(
        f"This token may do everything. On any host of the cluster, {name} stores it with this command, and pastes it:"
        "\n\n    lictor cluster operator -store",
        file=sys.stderr,
    )
    return 0


def _store(flags: Flags) -> int:
    """Store a token for this user's later commands, if the agent accepts it."""
    limit_arguments(flags, prefix="-store reads the token from standard input. ")
    try:
        secret = (getpass.getpass("Token: ") if sys.stdin.isatty() else sys.stdin.readline(100)).strip()
    except UnicodeDecodeError:
        secret = ""
    if not UUID.fullmatch(secret):
        raise CommandError("That is not a token. `lictor cluster operator NAME` on a server prints one")
    api = create_client(flags).with_token(secret)
    description = api.get("/v1/acl/token/self")["Description"]
    file = Host(flags).store_token(StoredToken(secret, str(api.config.agents.first)))
    print(f"Stored the token {description!r} in {file}.")
    return 0


def find_or_create_management_token(api: ApiClient, accessor: str, description: str) -> str:
    """Return the secret of a token. Raises ApiError without acl:write."""
    body = {"AccessorID": accessor, "Description": description, "Policies": [{"ID": GLOBAL_MANAGEMENT_ID}]}
    return _find_secret(api, accessor) or str(api.put("/v1/acl/token", body)["SecretID"])


def _find_secret(api: ApiClient, accessor: str) -> str:
    secrets = (token["SecretID"] for token in api.get("/v1/acl/tokens") if token["AccessorID"] == accessor)
    return next((secret for secret in secrets if UUID.fullmatch(secret)), "")  # It is hidden without acl:write.
