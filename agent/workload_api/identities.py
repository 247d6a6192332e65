"""What the callers of the socket get: the credentials of the services that select them, and the bundles."""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from agent.services.local_state import LocalState
from agent.workload_api.attestation import LocalCaller
from agent.workload_api.credentials import CredentialSources, ServiceCredentials
from agent.workload_api.messages import X509Svid
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import checkpoint
from mesh.naming import CaIdentity
from mesh.spiffe.bundles import JWT_USE, compose_key_set, join_der
from model.errors import UnknownMethod
from model.scoped_ids import ScopedID
from model.structs.catalog import IdentitySelector
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import IndexedSpiffeBundle, IndexedSpiffeBundles, SpiffeBundle
from rpc.grpc.status import CallError, Code
from rpc.long_poll import LongPoll, PollSettings

POLL_SETTINGS = PollSettings(longest_pause=2.0)


class EncodedBundle(NamedTuple):
    """A bundle, with its trust domain's ID, its roots and its key set as messages have them."""

    bundle: SpiffeBundle
    id: str
    roots: bytes
    key_set: bytes


class Entitlement(NamedTuple):
    """All that a caller gets at one moment."""

    identities: list[tuple[X509Svid, ServiceCredentials]]
    own: EncodedBundle
    federated: list[EncodedBundle]


class WorkloadIdentities:
    """Nothing is requested from the servers until a caller needs it."""

    def __init__(
        self, sources: CredentialSources, local: LocalState, selectors: Mapping[ScopedID, IdentitySelector]
    ) -> None:
        self.changes = ChangeCounter()
        """Advances when an entitlement may have changed."""
        self._sources, self._local, self._selectors = sources, local, selectors
        self._known_selectors = dict(selectors)
        self._credentials: dict[ScopedID, ServiceCredentials] = {}
        self._signer: object = None
        cluster, args = sources.cluster, DCSpecificRequest(datacenter=sources.datacenter, allow_stale=True)
        self._own = LongPoll(
            cluster, "ConnectCA.Bundle", lambda: args, self._take_own, "the mesh's bundle", poll_settings=POLL_SETTINGS
        )
        self._federated: LongPoll[list[EncodedBundle]] = LongPoll(
            cluster,
            "ConnectCA.FederatedBundles",
            lambda: args,
            _encode_all,
            "other bundles",
            poll_settings=POLL_SETTINGS,
        )
        for poll in (self._own, self._federated):
            poll.on_change.append(self.changes.advance)
        local.on_change.append(self._update)

    def close(self) -> None:
        """Stop all queries."""
        for item in (self._own, self._federated):
            item.close()
        while self._credentials:
            self._credentials.popitem()[1].close()

    def refresh(self) -> None:
        """Follow a change of the agent's default tokens."""
        for key in list(self._credentials):
            self._update(key)

    def _update(self, key: ScopedID) -> None:
        selector, old = self._selectors.get(key), self._credentials.get(key)
        if old is not None and (selector is None or (old.service, old.token) != self._describe(key)):
            self._credentials.pop(key).close()
            self.changes.advance()
        if selector != self._known_selectors.pop(key, None):
            self.changes.advance()
        if selector is not None:
            self._known_selectors[key] = selector

    def _describe(self, key: ScopedID) -> tuple[str, str]:
        return self._local.services[key].service, self._local.service_token(key)

    def _take_own(self, reply: IndexedSpiffeBundle) -> EncodedBundle:
        if (signer := (reply.issuer, reply.bundle.jwt_keys)) != self._signer:
            self._signer = signer
            for credentials in self._credentials.values():
                credentials.forget_jwts()
        return _encode(reply.bundle)

    def select(self, caller: LocalCaller) -> list[ScopedID]:
        """Return the services of a caller by ID, those from files first. Raises CallError if there are none."""
        if not (keys := [key for key, selector in self._selectors.items() if caller.matches(selector)]):
            raise CallError(Code.PERMISSION_DENIED, f"no service of this agent has an identity for {caller}")
        return sorted(keys, key=lambda key: (key not in self._local.services_from_files, key))

    async def find(self, caller: LocalCaller) -> Entitlement:
        """Return what a caller gets, once that is known. Raises CallError."""
        while (entitlement := self._find_now(caller)) is None:
            await self.changes.wait()
            await checkpoint()
        return entitlement

    def _find_now(self, caller: LocalCaller) -> Entitlement | None:
        keys = self.select(caller)
        selected = list(map(self._credentials_of, keys))
        if all(item.is_denied for item in selected):
            raise CallError(Code.PERMISSION_DENIED, selected[0].problem)
        # With only some of its identities, a caller might have another default.
        if problem := next((item.problem for item in selected if item.problem and not item.is_denied), ""):
            raise CallError(Code.UNAVAILABLE, problem)
        for poll in (self._own, self._federated):
            poll.start()
            if poll.answer is None and poll.error is not None:
                reason = "the servers need lictor 0.8" if isinstance(poll.error, UnknownMethod) else poll.error
                raise CallError(Code.UNAVAILABLE, f"cannot read the bundles: {reason}")
        own, federated = self._own.answer, self._federated.answer
        if own is None or federated is None or not all(item.svid or item.problem for item in selected):
            return None
        others = [item for item in federated if item.id != own.id]
        for key in keys:  # A limit protects the program, so another of its services does not lift it.
            if (names := self._selectors[key].trust_domains) is not None:
                others = [item for item in others if item.bundle.trust_domain in names]
        return Entitlement([(item.svid, item) for item in selected if item.svid], own, others)

    def _credentials_of(self, key: ScopedID) -> ServiceCredentials:
        if key not in self._credentials:
            self._credentials[key] = ServiceCredentials(self._sources, key, *self._describe(key), self.changes.advance)
        return self._credentials[key]


def _encode(bundle: SpiffeBundle) -> EncodedBundle:
    key_set = msgspec.json.encode(compose_key_set(bundle, use=JWT_USE), order="sorted")
    return EncodedBundle(bundle, CaIdentity(bundle.trust_domain).uri, join_der(bundle.roots or ()), key_set)


async def _encode_all(reply: IndexedSpiffeBundles) -> list[EncodedBundle]:
    return await asyncio.to_thread(list, map(_encode, reply.bundles or ()))
