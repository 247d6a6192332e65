"""Which tokens and invitations a restore keeps, and who may take the place of a lost host."""

import io
import uuid

import pytest

from gossip.core import Member, Status
from mesh.identity.agent_ca import create_authority
from model.commands import CommandType
from model.errors import ACLNotFound, RpcError
from model.invitations import SECRETS_KEY, agent_accessor, parse_invitation, user_accessor
from model.structs.acl import ACLToken
from model.structs.connect import CAConfiguration, CARequest
from model.structs.operator import SnapshotRequest
from rpc.snapshot_stream import RESTORE, SAVE
from server.acl.agent_offers import JoinOffer
from server.acl.resolver import MANAGEMENT_SECRET_KEY
from server.endpoints.acl.tokens import create_token
from server.endpoints.operator.snapshot import handle_snapshot
from server.leader.access import create_builtins
from server.query.context import ServerMember
from server.query.writes import propose
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal

AUTHORITY = create_authority(1_600_000_000, 36_500)


async def create_cluster(root=ROOT, is_invited=True):
    server = await acl_server(initial_management=root)
    server.root = root
    config = CAConfiguration(cluster_id=str(uuid.uuid4()), provider="consul")
    await propose(server, CommandType.CONNECT_CA, CARequest(op="set-config", config=config))
    server.members = [ServerMember("id", "node1", "10.0.0.1:8300", "alive")]
    if is_invited:
        certificate = AUTHORITY.certificate
        server.join_offer = JoinOffer(certificate, certificate, "consul", lambda: "CA KEY", lambda: b"k" * 32)
    return server


async def invite(server, role="client", **fields):
    created = await server.call("Cluster.Invite", role=role, ttl=10**12, token=server.root, **fields)
    return parse_invitation(created.text)


async def join(server, invitation, node):
    """Admit a host; returns the services that it may run, and the secrets of its agent and its user."""
    agent, user = str(uuid.uuid4()), str(uuid.uuid4())
    fields = {"invitation_id": invitation.id, "invitation_secret": invitation.secret, "role": invitation.role}
    reply = await server.call("Cluster.Join", node=node, agent_secret=agent, user_secret=user, **fields)
    return reply.services, agent, user


async def save(server):
    server.raft.applied, server.raft.configuration_index = (server.raft.index, 1), 1
    return (await handle_snapshot(server, SnapshotRequest(op=SAVE, token=server.root), io.BytesIO()))[1].read()


async def restore(server, archive, token="", **fields):
    await handle_snapshot(
        server, SnapshotRequest(op=RESTORE, token=token or server.root, **fields), io.BytesIO(archive)
    )


def is_valid(server, secret):
    return server.store.acl.token_by_secret(secret) is not None


async def test_a_restore_keeps_the_hosts_and_invitations_of_its_own_cluster():
    server = await create_cluster()
    revoked = await invite(server)
    _, *removed = await join(server, revoked, "removed")
    archive = await save(server)
    for accessor in (agent_accessor, user_accessor):
        await server.call("ACL.TokenDelete", token_id=accessor("removed"), token=ROOT)
    await server.call("Cluster.Revoke", id=revoked.id, token=ROOT)
    _, *newer = await join(server, current := await invite(server), "newer")
    other = await server.token("global-management")
    await restore(server, archive)
    assert [is_valid(server, secret) for secret in (*newer, *removed, other.secret_id)] == [1, 1, 0, 0, 0]
    assert [item.id for item in (await server.call("Cluster.ListInvitations", token=ROOT)).invitations] == [current.id]
    assert not server.store.metadata.value(SECRETS_KEY)


async def test_the_snapshot_of_another_cluster_leaves_the_hosts_of_both_their_rights():
    old, new = await create_cluster(), await create_cluster(str(uuid.uuid4()))
    _, _, survivor = await join(old, invitation := await invite(old), "survivor")
    _, _, namesake = await join(old, invitation, "both")
    _, _, current = await join(new, await invite(new), "both")
    other = await create_token(old, ACLToken(accessor_id=str(uuid.uuid4()), secret_id=str(uuid.uuid4())))
    await restore(new, await save(old))
    assert [is_valid(new, secret) for secret in (other.secret_id, new.root, survivor, current, namesake)] == [
        1,
        1,
        1,
        1,
        0,
    ]
    assert new.acl.authorizer(current).node_read("any")  # By the snapshot's policy of that name.
    assert "unknown" in await refusal(join(new, invitation, "late"))


@pytest.mark.parametrize("keep_token", [False, True])
async def test_without_invitations_the_token_stays_only_on_request(keep_token):
    old, new = await create_cluster(is_invited=False), await create_cluster(is_invited=False)
    await new.policy("snapshots", 'acl = "write"')
    secret = (await new.token("snapshots")).secret_id
    await restore(new, await save(old), secret, keep_token=keep_token)
    assert is_valid(new, secret) == keep_token
    assert not keep_token or new.acl.authorizer(secret).allowed("acl", "write")


async def test_only_an_invitation_to_replace_takes_a_lost_host_s_name_and_services_and_only_once():
    server = await create_cluster()
    _, *lost = await join(server, await invite(server, services=["bank"]), "lost")
    await join(server, await invite(server), "alive")
    await join(server, await invite(server, "server"), "boss")
    server.lan = [Member("alive", "10.0.0.2", 8301, {}, Status.FAILED)]
    assert "is taken" in await refusal(join(server, await invite(server), "lost"))
    invitation = await invite(server, services=["web"], replace=True)
    assert (await join(server, invitation, "lost"))[0] == ["bank", "web"]
    assert not any(is_valid(server, secret) for secret in lost)
    for name in ("lost", "alive", "boss"):
        assert "is taken" in await refusal(join(server, invitation, name))


async def test_a_snapshot_has_the_token_of_a_sidecar_that_starts_later():
    server = await create_cluster()
    _, _, user = await join(server, await invite(server, services=["web"]), "one")
    archive = await save(server)
    secret = await server.call("Cluster.SidecarToken", node="one", service="web", token=user)
    await restore(new := await create_cluster(str(uuid.uuid4())), archive)
    assert new.acl.authorizer(secret).allowed("service", "write", "web")


async def test_a_host_learns_only_with_its_own_token_that_it_is_admitted():
    server = await create_cluster()
    _, agent, user = await join(server, await invite(server), "one")
    assert (await server.call("Cluster.HostStatus", node="one", agent_secret=agent)).is_admitted
    assert not (await server.call("Cluster.HostStatus", node="one", agent_secret=str(uuid.uuid4()))).is_admitted
    with pytest.raises(RpcError, match="another token"):
        await server.call("Cluster.HostStatus", node="one", agent_secret=user)


async def test_a_restore_revives_no_expired_secret_of_the_servers():
    server = await create_cluster(is_invited=False)
    secret, archive = server.store.metadata.value(MANAGEMENT_SECRET_KEY), await save(server)
    await create_builtins(server)
    server.management_secret = server.store.metadata.value(MANAGEMENT_SECRET_KEY)
    server.now += 16 * 60
    await restore(server, archive)
    await create_builtins(server)
    with pytest.raises(ACLNotFound):
        server.acl.authorizer(secret)
    assert server.acl.authorizer(server.management_secret).allowed("acl", "write")
