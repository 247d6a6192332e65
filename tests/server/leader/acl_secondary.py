"""A secondary datacenter that replicates ACLs."""

from typing import Any

from model.errors import classify
from server.acl.settings import AclSettings
from server.leader.acl_replication import POLICIES, ROLES, TOKENS, AclReplication, ReplicatedKind
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, AclServer
from tests.server.endpoints.fake import FakeServer


class Secondary(FakeServer):
    """A server of dc2 whose calls to dc1 are answered by the primary server."""

    def __init__(self, primary: AclServer, secret: str = ROOT) -> None:
        super().__init__()
        self.datacenter = "dc2"
        self.primary = primary
        settings = AclSettings(enabled=True, default_allow=False, primary_datacenter="dc1", token_replication=True)
        self.acl = type(self.acl)(settings, "dc2", lambda: self.fsm.store, self.now_nanoseconds)
        self.acl.replication_secret = lambda: secret
        self.copying = AclReplication(self)

    async def call(self, method: str, args: Any) -> Any:  # type: ignore[override]
        assert args.datacenter == "dc1"
        return await dispatch(self.primary, method, args)

    async def copy(self, *kinds: ReplicatedKind) -> None:
        for kind in kinds or (POLICIES, ROLES, TOKENS):
            long_poll = self.copying.long_poll(kind)
            long_poll.start()
            copied = await long_poll.wait(0, 60)
            long_poll.close()
            if not copied:
                raise classify(str(long_poll.error))
