"""After a restore, the tokens of a controller's auth method are refused until the controller has repaired the state."""

import asyncio
import io

import pytest

from model.errors import ACLNotFound
from model.store.watches import Watch
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLLoginParams, ACLTokenGetRequest
from model.structs.operator import SnapshotRequest
from rpc.snapshot_stream import RESTORE, SAVE
from server.acl.login.verifier import Verifier
from server.endpoints.acl.tokens import read_token
from server.endpoints.operator.snapshot import handle_snapshot
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal

HOLD = "20000000-0000-4000-8000-000000000002"


async def add_method(server, name):
    config = {"BoundIssuer": "corp", "BoundAudiences": ["consul"], "JWTValidationPubKeys": [pem(rsa_key())]}
    await server.call("ACL.AuthMethodSet", auth_method=ACLAuthMethod(name=name, type="jwt", config=config), token=ROOT)
    rule = ACLBindingRule(auth_method=name, bind_type="policy", bind_name="global-management")
    await server.call("ACL.BindingRuleSet", binding_rule=rule, token=ROOT)


async def log_in(server, name):
    now = int(server.now)
    auth = ACLLoginParams(auth_method=name, bearer_token=sign(usual(iat=now, nbf=now, exp=now + 60)))
    return (await server.call("ACL.Login", auth=auth)).secret_id


async def read_hold(server):
    return (await server.call("ACL.LoginHoldRead", auth_method="pods", token=ROOT)).hold.id


async def set_hold(server, token=ROOT, **fields):
    return await server.call("ACL.LoginHoldSet", auth_method="pods", token=token, **fields)


@pytest.fixture
async def server():
    server = await acl_server()
    server.credentials = Verifier(None, lambda: server.now, lambda: server.now)
    server.raft.applied, server.raft.configuration_index = (server.raft.index, 1), 1

    async def restart_leadership():
        pass

    server.restart_leadership = restart_leadership
    return server


async def save(server):
    return (await handle_snapshot(server, SnapshotRequest(op=SAVE, token=ROOT), io.BytesIO()))[1].read()


async def restore(server, archive):
    await handle_snapshot(server, SnapshotRequest(op=RESTORE, token=ROOT), io.BytesIO(archive))


@pytest.mark.parametrize("archive_knows_controller", [True, False])
async def test_a_restore_holds_only_the_tokens_of_a_controllers_method(server, archive_knows_controller):
    for name in ("pods", "people"):
        await add_method(server, name)
    pod, person = await log_in(server, "pods"), await log_in(server, "people")
    archive = await save(server)
    assert await set_hold(server)
    archive = await save(server) if archive_knows_controller else archive
    server.acl.authorizer(pod)

    await restore(server, archive)
    first = await read_hold(server)
    with pytest.raises(ACLNotFound):
        server.acl.authorizer(pod)
    assert "on hold" in await refusal(log_in(server, "pods"))
    assert server.acl.authorizer(person).allows_all

    await restore(server, archive)
    assert not await set_hold(server, previous_id=first), "that repair was for the first restore"
    assert await set_hold(server, previous_id=await read_hold(server))
    assert server.acl.authorizer(pod).allows_all and await log_in(server, "pods")


async def test_an_agent_that_reads_a_held_token_is_told_of_its_release(server):
    await add_method(server, "pods")
    pod = await log_in(server, "pods")
    await set_hold(server)
    await restore(server, await save(server))
    request, watch = ACLTokenGetRequest(token_id=pod, token_id_type="secret"), Watch()
    assert read_token(server, request, watch).token is None
    release = set_hold(server, previous_id=await read_hold(server))
    assert await asyncio.gather(watch.wait(server.store.watches, 60), release) == [True, True]
    assert read_token(server, request, None).token is not None


async def test_a_new_method_may_begin_on_hold(server):
    assert await set_hold(server, id=HOLD)
    await add_method(server, "pods")
    assert "on hold" in await refusal(log_in(server, "pods"))
    assert await set_hold(server, previous_id=HOLD)
    assert "only a restore" in await refusal(set_hold(server, id=HOLD))
    assert "could not end its hold" in await refusal(set_hold(server, await log_in(server, "pods")))


async def test_a_later_method_of_the_same_name_is_not_held(server):
    await add_method(server, "pods")
    await set_hold(server)
    await server.call("ACL.AuthMethodDelete", auth_method_name="pods", token=ROOT)
    await add_method(server, "pods")
    await restore(server, await save(server))
    assert await log_in(server, "pods")
