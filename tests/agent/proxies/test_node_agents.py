import pytest

from agent.proxies.node_agents import NodeAgents
from gossip.attached_members import to_row
from gossip.consul import CLIENT_ROLE, SERVER_ROLE
from gossip.core import Member, Status
from model.errors import UnknownMethod
from model.membership import MemberList
from model.structs.base import Query

CONSUL, LICTOR = "1.16.4:0a1b2c3d", "1.16.4:lictor-0.8.0"


def member(name, build, role=CLIENT_ROLE, status=Status.ALIVE):
    return Member(name, "10.0.0.1", 8301, {"role": role, "build": build}, status)


class Servers:
    """Without members, they are Consul's, which lack the method."""

    def __init__(self, *members):
        self.members = members

    async def call(self, method, args):
        if not self.members:
            raise UnknownMethod()
        return MemberList([to_row(item) for item in self.members])


async def test_the_servers_name_the_agents_that_gossip_does_not_show():
    async def list_members():
        return [member("server", "1.16.4:lictor-0.9.0", SERVER_ROLE)]

    servers = Servers(member("web", LICTOR), member("gateway", CONSUL))
    replies = [await NodeAgents([node], list_members, servers).call("", Query()) for node in ("web", "gateway", "pod")]
    assert [(reply.has_older, reply.has_consul) for reply in replies] == [(True, False), (False, True), (False, False)]


@pytest.mark.parametrize(
    ("members", "is_consul"),
    [
        ([member("gateway", CONSUL), member("server", LICTOR, SERVER_ROLE)], True),
        ([member("gateway", LICTOR), member("server", CONSUL, SERVER_ROLE)], False),
        ([member("gateway", CONSUL, status=Status.LEFT), member("server", LICTOR, SERVER_ROLE)], False),
        ([member("gateway", "1.16.4"), member("server", LICTOR, SERVER_ROLE)], False),  # lictor 0.2
        ([member("other", CONSUL), member("server", LICTOR, SERVER_ROLE)], False),
        ([member("new", LICTOR, SERVER_ROLE), member("old", CONSUL, SERVER_ROLE)], True),
        ([member("new", LICTOR, SERVER_ROLE), member("old", CONSUL, SERVER_ROLE, Status.FAILED)], False),
    ],
)
async def test_a_node_is_configured_by_its_agent_or_else_by_the_servers(members, is_consul):
    async def list_members():
        return members

    reply = await NodeAgents(["gateway"], list_members, Servers()).call("", Query())
    assert reply.has_consul == is_consul


@pytest.mark.parametrize(("build", "is_older"), [(LICTOR, True), ("1.16.4:lictor-0.9.0", False), (CONSUL, False)])
async def test_only_earlier_releases_of_lictor_are_older(build, is_older):
    async def list_members():
        return [member("web", build), member("other", LICTOR)]

    assert (await NodeAgents(["web"], list_members, Servers()).call("", Query())).has_older == is_older
