"""Merges the central defaults into the agent's own proxies, and keeps them up to date."""

import asyncio
from collections.abc import Callable

import msgspec

from agent.services.local_state import LocalState
from agent.services.registration_store import RegistrationStore, StoredDefaults
from mesh.services.central_defaults import defaults_name, upstreams_of, with_defaults
from mesh.services.upstream_settings import with_upstreams
from model.kinds import PROXY_KINDS
from model.namespaces import spelled
from model.scoped_ids import ScopedID, service_key
from model.structs.catalog import NodeService
from model.structs.config_rpc import ServiceConfigRequest, ServiceConfigResponse
from rpc.caller import Caller
from rpc.long_poll import LongPoll, PollSettings

HOLD_REASON = "its central defaults"
MAX_HOLD = 3.0
"""Seconds for which a new proxy is kept out of the catalog while its defaults are unknown."""


class CentralDefaults:
    """Follows the defaults of each proxy, from its registration (see `LocalState.on_change`) to its removal."""

    def __init__(
        self,
        caller: Caller,
        local: LocalState,
        store: RegistrationStore,
        datacenter: str,
        has_namespaces: Callable[[], bool] = lambda: False,
    ) -> None:
        self._caller = caller
        self._local = local
        self._store = store
        self._datacenter = datacenter
        self._has_namespaces = has_namespaces
        self._long_polls: dict[ScopedID, tuple[NodeService, LongPoll[None]]] = {}
        local.has_central_defaults = True
        local.on_change.append(self._on_service_change)

    def _on_service_change(self, service_id: ScopedID) -> None:
        registered = self._local.registered.get(service_id)
        previous, long_poll = self._long_polls.get(service_id, (None, None))
        if long_poll is not None:
            if registered is previous:
                return
            long_poll.close()
            del self._long_polls[service_id]
        if registered is not None and registered.kind in PROXY_KINDS:
            self._local.hold(service_id, HOLD_REASON)
            asyncio.get_running_loop().call_later(MAX_HOLD, self._local.release, service_id, HOLD_REASON)
            stored = self._store.load_defaults(service_id)
            self._long_polls[service_id] = registered, self._follow(registered, stored)
            if stored.defaults is not None and stored.name == defaults_name(registered):
                has_namespaces = bool(registered.namespace) or self._has_namespaces()
                self._local.set_provisional_service(with_defaults(registered, stored.defaults, has_namespaces))
        elif previous is not None:
            self._store.discard("services/defaults", service_id)

    def _follow(self, registered: NodeService, stored: StoredDefaults) -> LongPoll[None]:
        service_id = service_key(registered)

        def has_namespaces() -> bool:
            return bool(registered.namespace) or self._has_namespaces()

        asked_with_namespaces = False

        def request() -> ServiceConfigRequest:
            nonlocal asked_with_namespaces
            asked_with_namespaces = has_namespaces()
            args = ServiceConfigRequest(
                name=defaults_name(registered),
                mesh_gateway=registered.proxy.mesh_gateway,
                mode=registered.proxy.mode,
                datacenter=self._datacenter,
                token=self._local.service_token(service_id),
                namespace=spelled(registered.namespace) if has_namespaces() else "",
            )
            return with_upstreams(args, upstreams_of(registered, has_namespaces()))

        def apply_defaults(reply: ServiceConfigResponse) -> None:
            nonlocal stored
            if has_namespaces() != asked_with_namespaces:  # Such as on a client that knew no server when it asked.
                long_poll.refresh_now()
                return
            self._local.set_effective_service(with_defaults(registered, reply, has_namespaces()))
            self._local.release(service_id, HOLD_REASON)
            current = StoredDefaults(defaults_name(registered), msgspec.structs.replace(reply, index=0, last_contact=0))
            if current != stored:
                stored = current
                self._store.write_defaults(service_id, stored)

        long_poll: LongPoll[None] = LongPoll(
            self._caller,
            "ConfigEntry.ResolveServiceConfig",
            request,
            apply_defaults,
            f"the central defaults of {service_id}",
            lambda error: self._local.release(service_id, HOLD_REASON),
            PollSettings(least=0.0),  # Scripts write the defaults, then immediately generate Envoy's bootstrap.
        )
        long_poll.start()
        return long_poll

    def list_queries(self) -> list[LongPoll[None]]:
        """Return the queries for the defaults."""
        return [long_poll for _, long_poll in self._long_polls.values()]

    def refresh(self) -> None:
        """Repeat all queries after a change of tokens or permissions."""
        for _, long_poll in self._long_polls.values():
            long_poll.refresh_now()

    async def stop(self) -> None:
        """Stop following."""
        for _, long_poll in self._long_polls.values():
            long_poll.close()
        self._long_polls.clear()
