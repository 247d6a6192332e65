"""The leader's tasks for SPIFFE. Each waits, and imports nothing, until the cluster first needs it."""

from collections.abc import Callable

from eventloop.imports import import_in_thread
from model.store.watches import Watch
from server.query.context import Context
from server.spiffe.rows import BUNDLES, JWT_KEYS, list_trust_domains
from server.state.store import Store


class JwtKeyMaintenance:
    """Renews the keys of JWT-SVIDs, or copies the primary datacenter's."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Work until cancelled."""
        await _wait_until(self._context, lambda store, watch: store.metadata.value(JWT_KEYS, watch))
        await import_in_thread("server.spiffe.jwt_keys")
        from server.spiffe.jwt_keys import maintain_keys

        await maintain_keys(self._context)


class BundleRefresh:
    """Fetches the bundles of federated trust domains."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Work until cancelled."""
        if not self._context.fsm.store.metadata.rows.has_prefix(BUNDLES):
            await _wait_until(self._context, lambda store, watch: list_trust_domains(store, watch)[0])
        await import_in_thread("server.spiffe.federation")
        from server.spiffe.federation import follow_trust_domains

        await follow_trust_domains(self._context)


async def _wait_until(context: Context, read: Callable[[Store, Watch], object]) -> None:
    while not read(context.fsm.store, watch := Watch()):
        await watch.until_fired(context.fsm.store.watches)
