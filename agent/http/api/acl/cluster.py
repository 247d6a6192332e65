"""/v1/cluster/…: invitations, removals, promotion, backups, and the tokens of sidecars. Consul has none of these."""

from typing import Any

import msgspec

from agent.http.api.acl.routes import acl_route, read_options, read_response
from agent.http.descriptions import Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, HttpError
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.cluster import (
    BackupRequest,
    BackupSettings,
    ClusterStatus,
    CreatedInvitation,
    Invitation,
    InvitationRequest,
    PromoteRequest,
    PromoteResponse,
    RemovalRequest,
    RevokeInvitationRequest,
    SidecarTokenRequest,
)

_PROVEN = Param("proven", "Also forget the settings from before a rebuild.", "flag")


@acl_route("PUT", "/v1/cluster/invitation", Operation(body=InvitationRequest, answer=CreatedInvitation))
async def create_invitation(request: ApiRequest) -> Any:
    """Create an invitation for servers or for clients. Only this response has its text."""
    await request.require("acl", "write")
    body = await request.body(InvitationRequest, limit=SMALL_BODY, unknown="error")
    return await request.call("Cluster.Invite", msgspec.structs.replace(body, datacenter=request.datacenter, token=""))


@acl_route("GET", "/v1/cluster/invitations", Operation(answer=list[Invitation]))
async def list_invitations(request: ApiRequest) -> Any:
    """The invitations that can still be used."""
    reply = await request.call("Cluster.ListInvitations", DCSpecificRequest(**read_options(request)))
    return read_response(request, reply.invitations or [], reply)


@acl_route(
    "DELETE",
    "/v1/cluster/invitation/",
    Operation("{id}", answer=bool, statuses={404: "There is no such invitation."}),
    prefix=True,
)
async def revoke_invitation(request: ApiRequest) -> Any:
    """Revoke an invitation; hosts that have used it stay."""
    args = RevokeInvitationRequest(datacenter=request.datacenter, id=request.require_rest("invitation ID"))
    if not await request.call("Cluster.Revoke", args):
        raise HttpError(404, "There is no such invitation")
    return True


@acl_route("PUT", "/v1/cluster/removal/", Operation("{node}", answer={"OlderServers": list[str]}), prefix=True)
async def record_removal(request: ApiRequest) -> Any:
    """Keep a server from returning to Raft once it is out. `OlderServers` would ignore that as leaders."""
    args = RemovalRequest(datacenter=request.datacenter, node=request.require_rest("node name"))
    return {"OlderServers": await request.call("Cluster.RecordRemoval", args) or []}


@acl_route("GET", "/v1/cluster/status", Operation(answer=ClusterStatus))
async def read_status(request: ApiRequest) -> Any:
    """The generation of this datacenter, and the settings of its backups."""
    reply = await request.call("Cluster.Status", DCSpecificRequest(**read_options(request)))
    return read_response(request, reply.status, reply)


@acl_route("PUT", "/v1/cluster/backup", Operation(query=(_PROVEN,), body=BackupSettings, answer=bool))
async def set_backup(request: ApiRequest) -> Any:
    """Record how this host saves snapshots, so that a rebuild can continue that."""
    await request.require("acl", "write")
    config, settings = request.agent.config, await request.body(BackupSettings, limit=SMALL_BODY, unknown="error")
    await request.call(
        "Cluster.SetBackup", BackupRequest(config.datacenter, config.node_name, settings, request.has("proven"))
    )
    return True


@acl_route("DELETE", "/v1/cluster/backup/", Operation("{node}", (_PROVEN,), answer=bool), prefix=True)
async def delete_backup(request: ApiRequest) -> Any:
    """Forget how a host saves snapshots; false if nothing was recorded."""
    args = BackupRequest(request.datacenter, request.require_rest("node name"), is_proven=request.has("proven"))
    return await request.call("Cluster.SetBackup", args)


@acl_route("PUT", "/v1/cluster/promotion", Operation(body=PromoteRequest, answer=PromoteResponse))
async def promote(request: ApiRequest) -> Any:
    """Let a restored copy take the place of its original."""
    await request.require("acl", "write")
    body = await request.body(PromoteRequest, limit=SMALL_BODY, unknown="error")
    return await request.call("Cluster.Promote", msgspec.structs.replace(body, datacenter=request.datacenter, token=""))


@acl_route("PUT", "/v1/cluster/sidecar-token/", Operation("{service}", answer={"SecretID": str}), prefix=True)
async def find_sidecar_token(request: ApiRequest) -> Any:
    """This host's token for the sidecars of one service, which is created on first use."""
    config = request.agent.config
    service = request.require_rest("service name")
    args = SidecarTokenRequest(datacenter=config.datacenter, node=config.node_name, service=service)
    return {"SecretID": await request.call("Cluster.SidecarToken", args)}
