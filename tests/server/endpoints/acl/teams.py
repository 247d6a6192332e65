"""A server with the namespaces `shop` and `bank`, each administered by a team."""

from typing import Any

from model.acl.namespace_rules import management_policy
from model.commands import CommandType
from model.structs.acl import ACLLink, ACLPolicyBatchSetRequest
from model.structs.namespace import Namespace, NamespaceACLConfig, NamespaceRequest
from server.leader.access import create_builtins
from server.query.writes import propose
from tests.server.endpoints.acl_server import AclServer


class TeamServer(AclServer):
    """`admins` has the secret of a token with `namespace-management`, by namespace."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.admins: dict[str, str] = {}

    async def set_defaults(self, name: str, policies: tuple[str, ...] = (), roles: tuple[str, ...] = ()) -> None:
        """Write a namespace with the IDs of its default policies and roles."""
        acls = NamespaceACLConfig([ACLLink(id=one) for one in policies], [ACLLink(id=one) for one in roles])
        await propose(self, CommandType.NAMESPACE, NamespaceRequest(op="upsert", row=Namespace(name=name, acls=acls)))

    async def add_team(self, name: str) -> None:
        """Create a namespace and its administrator."""
        await self.set_defaults(name)
        policy = management_policy(self.uuid(), name)
        await propose(self, CommandType.ACL_POLICY, ACLPolicyBatchSetRequest(policies=[policy]))
        self.admins[name] = (await self.token(policy.name, namespace=name)).secret_id

    async def as_team(self, name: str, method: str, **fields: Any) -> Any:
        """Make a call with the token of a team's administrator."""
        return await self.call(method, token=self.admins[name], **fields)


async def team_server(**settings: Any) -> TeamServer:
    """A leader with both teams."""
    server = TeamServer(**settings)
    await create_builtins(server)
    await server.add_team("shop")
    await server.add_team("bank")
    return server
