"""Commands from Consul's log. `tests/system/migration/test_consul_log.py` compares them with a real Consul."""

import pytest

from model.codec.wire import from_wire
from model.commands import FROM_CONSUL, CommandType
from model.errors import RpcError
from model.structs import acl
from model.structs.api_gateway import APIGatewayConfigEntry
from model.structs.catalog import Node, ServiceRef, Weights
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntryRequest
from model.structs.intentions import IntentionMutation, IntentionRequest, SourceIntention
from model.structs.txn import TxnNodeOp, TxnOp, TxnRequest
from tests.server.state.helpers import Machine, check, service

FIRST, SECOND = (f"{letter * 8}-0000-4000-8000-000000000000" for letter in "ab")


class Follower(Machine):
    def apply(self, kind, request):
        return super().apply(kind | FROM_CONSUL, request)

    def put_policy(self, policy_id, name):
        policy = acl.ACLPolicy(id=policy_id, name=name)
        self.apply(CommandType.ACL_POLICY, acl.ACLPolicyBatchSetRequest(policies=[policy]))

    def put_token(self, accessor, *policy_ids):
        token = acl.ACLToken(
            accessor_id=accessor, secret_id="secret", policies=[acl.ACLLink(id=one) for one in policy_ids]
        )
        self.apply(CommandType.ACL_TOKEN, acl.ACLTokenBatchSetRequest(tokens=[token]))

    def write(self, op, entry):
        return self.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op=op, datacenter="dc1", entry=entry))

    def change_intention(self, op, destination, **source):
        mutation = IntentionMutation(destination=ServiceRef(destination), value=SourceIntention(**source))
        self.apply(CommandType.INTENTION, IntentionRequest(op=op, datacenter="dc1", mutation=mutation))

    def list_intentions(self):
        return [(row.name, one.name, one.action) for row in self.store.config_entries.rows for one in row.sources]


@pytest.fixture
def follower():
    return Follower()


def intentions(name, action):
    sources = [SourceIntention(name="web", action=action)]
    return ServiceIntentionsConfigEntry(kind="service-intentions", name=name, sources=sources)


@pytest.mark.parametrize(("created", "deleted"), [(FIRST, FIRST.upper()), (FIRST.upper(), FIRST)])
def test_a_deleted_token_stays_deleted(follower, created, deleted):
    follower.put_token(created)
    follower.apply(CommandType.ACL_TOKEN_DELETE, acl.ACLTokenBatchDeleteRequest(token_ids=[deleted]))
    assert follower.store.acl.token_by_secret("secret") is None


def test_links_follow_their_policy(follower):
    follower.put_policy(FIRST, "denials")
    follower.put_token(SECOND, FIRST.upper())
    with pytest.raises(RpcError):
        follower.put_policy(FIRST.upper(), "denials")
    follower.put_policy(FIRST.upper(), "renamed")
    assert [link.name for link in follower.store.acl.token_by_secret("secret").policies] == ["renamed"]
    follower.apply(CommandType.ACL_POLICY_DELETE, acl.ACLPolicyBatchDeleteRequest(policy_ids=[FIRST]))
    assert not follower.store.acl.policies


def test_an_entry_replaces_its_other_spelling(follower):
    follower.write("upsert", intentions("db", "allow"))
    assert not follower.write("upsert-cas", intentions("DB", "deny"))
    follower.write("upsert", intentions("DB", "deny"))
    assert follower.list_intentions() == [("DB", "web", "deny")]
    follower.write("delete", intentions("db", "deny"))
    assert follower.list_intentions() == []


def test_an_intention_that_consul_refused_is_not_in_force(follower):
    follower.change_intention("upsert", "db", name="*", action="deny")
    for destination in ("db", "DB"):
        with pytest.raises(RpcError):
            follower.change_intention("create", destination, name="web", action="allow", legacy_id=FIRST)
    assert follower.list_intentions() == [("db", "*", "deny")]


def test_a_check_and_set_follows_an_update_of_the_status(follower):
    for index, op in enumerate(("upsert-cas", "upsert-with-status-cas", "upsert-cas", "delete-cas")):
        assert follower.write(op, APIGatewayConfigEntry(kind="api-gateway", name="edge", modify_index=index))


def test_only_a_node_without_an_agent_changes_its_id(follower):
    follower.register("n1", service("web"), id=FIRST)
    follower.register("n1", service("db"), [check("serfHealth")], id=SECOND)
    assert len(follower.store.catalog.instances_on("n1")) == 2
    with pytest.raises(RpcError, match="reserved"):
        follower.register("n1", id=FIRST)


def test_the_same_command_from_lictor_keeps_its_meaning():
    machine = Machine()
    machine.register("n1", id=FIRST)
    with pytest.raises(RpcError, match="reserved"):
        machine.register("n1", id=SECOND)


def test_a_transaction_deletes_a_node_by_its_name(follower):
    follower.register("n1", id=FIRST)
    follower.register("n2", id=SECOND)
    follower.apply(CommandType.TXN, TxnRequest(ops=[TxnOp(node=TxnNodeOp(Node(node="n1", id=SECOND), "delete"))]))
    assert [node.node for node in follower.store.catalog.nodes] == ["n2"]


def test_checks_and_locks_outlive_a_change_of_spelling(follower):
    follower.register("n1", service("web"), [check("up", service_id="web")])
    follower.session(FIRST, node_checks=["Up"])
    assert follower.kv("lock", "leader", session=FIRST.upper())
    follower.register("n1", service("WEB"), [check("UP", service_id="Web")])
    assert [(row.check_id, row.service_id) for row in follower.restored().catalog.checks] == [("UP", "WEB")]
    assert follower.store.kv.get("leader")[0].session == FIRST
    follower.deregister("n1", service_id="web")
    assert not follower.store.catalog.instances and not follower.store.kv.get("leader")[0].session


def test_services_are_validated(follower):
    with pytest.raises(RpcError, match="reserved"):
        follower.register("n1", service("db", meta={"consul-x": "1"}))
    with pytest.raises(RpcError, match="512 bytes"):
        follower.register("n1", service("db", meta={"note": "é" * 257}))
    follower.register("n1", service("web", weights=Weights(passing=0, warning=0)))
    assert [row.service.weights for row in follower.store.catalog.instances] == [Weights(passing=1, warning=1)]


def write_entry(follower, kind, name, **fields):
    follower.write("upsert", from_wire(CONFIG_ENTRY_KINDS[kind], {"Kind": kind, "Name": name, **fields}))


def export(follower, name):
    write_entry(follower, "exported-services", "default", Services=[{"Name": name, "Consumers": [{"Peer": "far"}]}])


@pytest.mark.parametrize("exported", ["db", "*"])
def test_an_export_that_consul_refused_is_not_in_force(follower, exported):
    write_entry(follower, "service-resolver", "db", Failover={"*": {"Datacenters": ["dc2"]}})
    with pytest.raises(RpcError, match="leaves the cluster"):
        export(follower, exported)


def test_an_exported_tcp_service_gets_no_new_target(follower):
    export(follower, "db")
    write_entry(follower, "service-resolver", "db", Failover={"*": {"Service": "spare"}})
    with pytest.raises(RpcError, match="new target"):
        write_entry(follower, "service-resolver", "db", Redirect={"Service": "vault"})


def test_protocols_are_compared_by_the_rules_of_consul(follower):
    listeners = [{"Port": 80, "Protocol": "tcp", "Services": [{"Name": "web"}]}]
    write_entry(follower, "ingress-gateway", "edge", Listeners=listeners)
    write_entry(follower, "service-defaults", "web", Protocol="http")
    with pytest.raises(RpcError, match="another protocol"):
        write_entry(follower, "service-router", "web")
    with pytest.raises(RpcError, match="several protocols"):
        write_entry(follower, "service-resolver", "alias", Redirect={"Service": "web"})


def test_a_deletion_has_its_kind_only_in_the_envelope(follower):
    write_entry(follower, "http-route", "admin")
    follower.write("delete", CONFIG_ENTRY_KINDS["http-route"](name="admin"))
    assert not follower.store.config_entries.rows


def test_an_entry_keeps_the_hash_of_consul_until_it_changes(follower):
    write_entry(follower, "service-intentions", "db", Hash=7, Sources=[{"Name": "web", "Action": "allow"}])
    assert [entry.hash for entry in follower.store.config_entries.rows] == [7]
    follower.change_intention("upsert", "db", name="web", action="deny")
    assert [entry.hash for entry in follower.store.config_entries.rows] != [7]


def test_only_the_last_version_refuses_defaults_that_a_router_depends_on(follower):
    write_entry(follower, "proxy-defaults", "global", Config={"protocol": "http"})
    write_entry(follower, "service-router", "web")
    follower.register("server", service("consul", meta={"version": "1.15.0"}))
    write_entry(follower, "proxy-defaults", "global", Config={"protocol": "http2"})
    follower.serve()
    with pytest.raises(RpcError):
        write_entry(follower, "proxy-defaults", "global", Config={"protocol": "http"})
