"""`cluster allow` and `cluster remove`: the tokens of a host after it has joined."""

import sys
import time
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.cluster.backup_records import forget_backups
from agent.cli.commands.cluster.invitations import check_services
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.errors import UnknownMethod
from model.go.json import to_json
from model.invitations import (
    NODE_NAME,
    NODE_NAME_RULE,
    agent_accessor,
    backup_accessor,
    replication_accessor,
    sidecar_accessor,
    sidecar_token,
    user_accessor,
)
from model.membership import ALL_SEGMENTS

REMOVAL_TIMEOUT = 30.0
_ALIVE = 1


def allow(flags: Flags) -> int:
    """Add services to those that a client may run, or take them away."""
    if len(flags.arguments) < 2:
        raise CommandError("Specify a node and at least one service")
    node, *services = flags.arguments
    _check_name(node)
    check_services(services)
    api = create_client(flags)
    tokens = _list_tokens(api)
    token = tokens.get(user_accessor(node))
    if agent_accessor(node) not in tokens:
        raise CommandError(f"No host named {node} has joined by invitation: see `lictor members`")
    if token is None or any(policy["Name"] == "global-management" for policy in token.get("Policies") or ()):
        raise CommandError(f"{node} has no token of a client. The management token on a server may run all services")
    if flags["remove"]:
        instances = ((api.get(f"/v1/catalog/node/{node}") or {}).get("Services") or {}).values()
        if running := sorted({instance["Service"] for instance in instances} & set(services)):
            raise CommandError(
                f"{node} still runs {', '.join(running)}, and an Envoy without a token would miss later intentions. "
                "First stop the Envoy there, and run `lictor services deregister`. Nothing was changed"
            )
    names = {identity["ServiceName"] for identity in token.get("ServiceIdentities") or ()}
    names = names - set(services) if flags["remove"] else names | set(services)
    identities = [{"ServiceName": name} for name in sorted(names)]
    api.put(f"/v1/acl/token/{token['AccessorID']}", {**token, "ServiceIdentities": identities})
    sidecars = [sidecar_token(node, name) for name in set(services)]
    if flags["remove"]:
        _delete_tokens(api, _list_tokens(api), {sidecar.accessor_id for sidecar in sidecars})
    else:  # Not on first use: a snapshot from before that would lack them.
        for sidecar in sidecars:
            if sidecar.accessor_id not in tokens:
                api.put("/v1/acl/token", to_json(sidecar))
    print(f"{node} may run {', '.join(sorted(names)) or 'no services'}. Its agent applies this within 30 seconds.")
    return 0


def remove(flags: Flags) -> int:
    """Remove a host that has stopped: from the pool, the catalog and Raft, with all its tokens."""
    if len(flags.arguments) != 1:
        raise CommandError("Specify the name of one node")
    node, api = flags.arguments[0], create_client(flags)
    _check_name(node)
    tokens = _list_tokens(api)
    _refuse_other_datacenter(api, node, tokens)
    members = api.get("/v1/agent/members", segment=ALL_SEGMENTS)
    member = next((item for item in members if item["Name"] == node), None)
    if member is not None and member["Status"] == _ALIVE and not flags["force"]:
        raise CommandError(
            f"{node} is alive. Run `lictor cluster stop` there, and wait until `lictor members` shows that. "
            "With -force, its tokens are deleted anyway"
        )
    invitations = api.find("/v1/cluster/invitations") or []  # Now, as the caller's own token may be deleted.
    if member is None or member["Tags"].get("role") == "consul":  # A client does not start without its token.
        _record_removal(api, node)
    had_backups = forget_backups(api, node)
    # The user's token goes first, as it can create those of sidecars; the agent's last, as it reserves the name.
    deleted = _delete_tokens(api, tokens, {user_accessor(node), replication_accessor(node), backup_accessor(node)})
    tokens = _list_tokens(api)
    services = {item["ServiceName"] for token in tokens.values() for item in token.get("ServiceIdentities") or ()}
    deleted += _delete_tokens(api, tokens, {sidecar_accessor(node, service) for service in services})
    deleted += _delete_tokens(api, tokens, {agent_accessor(node)})
    if member is None and not deleted and not had_backups and api.get(f"/v1/catalog/node/{node}") is None:
        raise CommandError(f"There is no node named {node}: see `lictor members`")
    for invitation in invitations:
        key = "" if invitation.get("NoGossip") else " and get the current gossip key"
        print(
            f"Warning: an invitation for {invitation['Role']}s is still valid. With it, {node} could join again"
            f"{key}: lictor cluster revoke {invitation['ID']}",
            file=sys.stderr,
        )
    if member is not None and member["Status"] == _ALIVE:
        state = "is still a member, with the gossip key: see docs/cluster.md"
        if not member["Port"]:
            state = "has no gossip, and fails within a minute: run this again then"
        print(f"Deleted {deleted} tokens of {node}. It {state}")
        return 0
    if member is not None:
        api.put(f"/v1/agent/force-leave/{node}", prune=True)
    else:
        api.put("/v1/catalog/deregister", {"Node": node})
    deadline = time.monotonic() + REMOVAL_TIMEOUT
    while api.get(f"/v1/catalog/node/{node}") is not None:
        if time.monotonic() > deadline:
            raise CommandError(f"The tokens of {node} are deleted, but it is still in the catalog: run this again")
        time.sleep(0.2)
    print(f"Removed {node} and its {deleted} tokens. A new host can join with this name.")
    return 0


def _refuse_other_datacenter(api: ApiClient, node: str, tokens: dict[str, dict[str, Any]]) -> None:
    """Raise CommandError for a host of another datacenter that has a server, as only that knows whether it is alive."""
    own = api.get("/v1/agent/self")["Config"]["Datacenter"]
    for identity in tokens.get(agent_accessor(node), {}).get("NodeIdentities") or ():
        if (datacenter := identity["Datacenter"]) != own and any(
            item["Status"] == _ALIVE and item["Tags"].get("dc") == datacenter
            for item in api.get("/v1/agent/members", wan="1")
        ):
            raise CommandError(
                f"{node} belongs to the datacenter {datacenter}: run this on a server there. If those have just "
                "failed, wait until `lictor members -wan` shows that"
            )


def _record_removal(api: ApiClient, node: str) -> None:
    try:
        older = ", ".join(api.put(f"/v1/cluster/removal/{node}")["OlderServers"])
    except ApiError as error:
        if error.status != 404 and not isinstance(error.cause, UnknownMethod):
            raise
        older = "this agent or the leader"
    if older:
        print(
            f"Warning: if {node} is a server and starts again, releases before 0.8 ({older}) let it vote. "
            "Delete its cluster.hcl and its data directory.",
            file=sys.stderr,
        )


def _check_name(node: str) -> None:
    if not NODE_NAME.fullmatch(node):
        raise CommandError(f"{node!r} is not the name of an invited host: those have {NODE_NAME_RULE}")


def _list_tokens(api: ApiClient) -> dict[str, dict[str, Any]]:
    return {token["AccessorID"]: token for token in api.get("/v1/acl/tokens")}


def _delete_tokens(api: ApiClient, tokens: dict[str, dict[str, Any]], accessors: set[str]) -> int:
    present = sorted(accessors & tokens.keys())
    for accessor in present:
        api.call("DELETE", f"/v1/acl/token/{accessor}")
    return len(present)
