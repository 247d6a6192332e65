"""No agent sends a write to a server that would drop a part of it."""

from contextlib import AsyncExitStack
from typing import Any

import pytest

from agent.cluster.client import Client, ClientConfig
from model.codec.wire import Wire
from model.compat.newer_fields import check_receiver
from model.errors import RpcError
from model.parsers.config_entry_input import parse_entry
from model.structs import acl
from model.structs.catalog import HealthCheck, HealthCheckDefinition
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import Intention, IntentionHTTPPermission, IntentionPermission, IntentionRequest
from model.structs.intentions import IntentionHTTPHeaderPermission as Header
from model.structs.txn import TxnCheckOp, TxnOp, TxnRequest
from server.server import Server
from server.server_config import ServerConfig
from tests.support.waiting import until_async

DNS = [acl.ACLTemplatedPolicy(template_name="builtin/dns")]
CHECK = HealthCheck(definition=HealthCheckDefinition(session_name="leader"))
PERMISSION = IntentionPermission("allow", IntentionHTTPPermission([Header(name="x-role", contains="admin")]))


def upsert(**entry: Any) -> ConfigEntryRequest:
    return ConfigEntryRequest("upsert", entry=parse_entry(entry))


@pytest.mark.parametrize(
    ("args", "log_format"),
    [
        (acl.ACLTokenSetRequest(acl_token=acl.ACLToken(templated_policies=DNS)), 2),
        (acl.ACLRoleSetRequest(role=acl.ACLRole(templated_policies=DNS)), 2),
        (acl.ACLBindingRuleSetRequest(binding_rule=acl.ACLBindingRule(bind_type="policy")), 2),
        (acl.ACLAuthMethodSetRequest(auth_method=acl.ACLAuthMethod(type="oidc", config={"oidclogouturl": "x"})), 5),
        (RegisterRequest(check=CHECK), 4),
        (RegisterRequest(checks=[HealthCheck(), CHECK]), 4),
        (TxnRequest(ops=[TxnOp(), TxnOp(check=TxnCheckOp(CHECK, "set"))]), 4),
        (IntentionRequest(op="upsert", intention=Intention(permissions=[PERMISSION])), 4),
        (upsert(Kind="api-gateway", Name="edge", Listeners=[{"Default": {"JWT": {}}}]), 5),
        (upsert(Kind="rate-limit", Name="global"), 4),
        (upsert(Kind="service-router", Name="web", Routes=[{"Destination": {"DirectResponse": {"Status": 403}}}]), 2),
    ],
)
def test_a_write_is_refused_below_the_format_that_it_needs(args: Wire, log_format: int) -> None:
    with pytest.raises(RpcError, match="need newer servers"):
        check_receiver(args, lambda: log_format - 1)
    check_receiver(args, lambda: log_format)
    check_receiver(args, lambda: None)


async def test_a_follower_and_a_client_do_not_forward_new_fields_to_an_older_leader() -> None:
    addresses: dict[str, Any] = {"bind": "127.0.0.1", "advertise": "127.0.0.1", "gossip_port": 0, "fast": True}
    ids = [f"{number}0000000-0000-0000-0000-000000000000" for number in range(3)]
    leader = Server(ServerConfig("old", ids[0], rpc_port=0, bootstrap=True, extra_tags={"ft_log": "3"}, **addresses))
    follower = Server(ServerConfig("new", ids[1], rpc_port=0, **addresses))
    client = Client(ClientConfig("client", ids[2], **addresses))
    newer = upsert(Kind="mesh", ValidateClusters=True)
    async with AsyncExitStack() as stack:
        for agent in (leader, client, follower):
            await agent.start()
            stack.push_async_callback(agent.stop)
        seed = [f"{leader.gossip.local.address}:{leader.gossip.local.port}"]
        await client.join(seed)
        await until_async(lambda: client.router.servers)
        with pytest.raises(RpcError, match=r"^entries with ValidateClusters need newer servers: upgrade all servers"):
            await client.call("ConfigEntry.Apply", newer)
        await follower.join(seed)
        await until_async(lambda: follower.raft.leader is not None)
        with pytest.raises(RpcError, match="entries with ValidateClusters need newer servers: upgrade all servers"):
            await follower.call("ConfigEntry.Apply", newer)
        assert await follower.call("ConfigEntry.Apply", upsert(Kind="mesh"))
