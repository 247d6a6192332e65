"""Lets the leader of a secondary datacenter issue certificates: the roots are the primary's, the key is its own.

Nothing is issued before the primary datacenter was reached once. Afterwards this datacenter continues without it,
until its intermediate certificate expires.
"""

from mesh.identity.certificates import CertificateError
from model.errors import RpcError
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CASignRequest, IndexedCARoots
from rpc.long_poll import LongPoll, PollSettings
from server.query.context import Context
from server.raft.errors import RaftError

POLL_SETTINGS = PollSettings(wait=60.0, first_pause=0.25, longest_pause=5.0)
"""Short pauses: until there is a certificate, no proxy of this datacenter can start."""


class SecondaryCa:
    """Follows the roots of the primary datacenter for one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Follow until cancelled; returns at once in the primary datacenter."""
        if self._context.connect_enabled and self._context.primary_datacenter != self._context.datacenter:
            await self.long_poll().run()

    def long_poll(self) -> LongPoll[str]:
        """Return the long poll that adopts the roots, now and after every rotation; its result is the ID of the
        active one.
        """
        self._context.ca.sign_in_primary = self._sign
        description = "the mesh's roots in the primary datacenter"
        return LongPoll(
            self._context,
            "ConnectCA.Roots",
            self._request,
            self._update_roots,
            description,
            poll_settings=POLL_SETTINGS,
        )

    def _request(self) -> DCSpecificRequest:
        context = self._context
        return DCSpecificRequest(
            datacenter=context.primary_datacenter, token=context.acl.replication_secret(), allow_stale=True
        )

    async def _update_roots(self, reply: IndexedCARoots) -> str:
        """Adopt the roots. Called for every reply, so at least once per `POLL_SETTINGS.wait`, which renews the
        certificate in time.
        """
        try:
            return await self._context.ca.follow_primary(reply)
        except (CertificateError, RaftError) as error:
            raise RpcError(str(error)) from None

    async def _sign(self, csr: str) -> str:
        context = self._context
        request = CASignRequest(csr=csr, datacenter=context.primary_datacenter, token=context.acl.replication_secret())
        return str(await context.call("ConnectCA.SignIntermediate", request))
