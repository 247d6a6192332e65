"""Times the handover of a Pod's address when its main service changes; see `mesh.services.pod_addresses`. Pure."""

from collections.abc import Container, Sequence

from kubernetes_controller.services.memberships import DRAIN, JOIN_TIMEOUT, OVERLAP, Membership, ServiceKey


class AddressHandover:
    """The main services that one Pod has had during the last seconds."""

    __slots__ = ("_began_at", "_earlier", "_holder", "_main", "current", "joining")

    def __init__(self, inherited: Sequence[Membership] = (), now: float = 0.0) -> None:
        """Begin with what the previous leader has registered."""
        self.current = list(inherited)
        """The memberships to register."""
        self.joining: tuple[ServiceKey, ...] = ()
        """The new main service, until the Pod's proxy is prepared for it, even if the Pod is not ready."""
        self._main: Membership | None = None
        self._earlier: dict[ServiceKey, Membership] = {}
        """Empty unless a handover is under way."""
        self._holder: ServiceKey | None = None
        """The earlier service that still has the address."""
        self._began_at = 0.0
        """When the main service changed, or once the proxy is prepared, when that was learned."""
        self._resume(now)

    def _resume(self, now: float) -> None:
        """Repeat the step that `current` shows. The previous leader may have written only a part of it."""
        by_key = {item.key: item._replace(handover=()) for item in self.current}
        latest = min(self.current, key=lambda item: (not item.handover, not item.is_main), default=None)
        if latest is None or not (latest.handover or latest.is_main):
            return
        holder = latest.handover[0] if latest.handover else latest.key
        main = self._main = by_key.get(latest.key if latest.is_main else holder)
        if main is None:
            return
        self._earlier = {key: by_key[key] for key in latest.handover if key in by_key and key != main.key}
        self._began_at = now - OVERLAP
        if holder in self._earlier:
            self._holder, self._began_at, self.joining = holder, now, (main.key,)

    def advance(
        self, memberships: Sequence[Membership], now: float, prepared: Container[ServiceKey] = ()
    ) -> float | None:
        """Update `current` for the memberships of a transition; returns the seconds until it changes again.

        `prepared` are the services of `joining` that the proxy has acknowledged, and so has the certificates of.
        """
        before, main = self._main, next((item for item in memberships if item.is_main), None)
        self._main = main
        if before is not None and main is not None and before.key != main.key:
            self._earlier.pop(main.key, None)
            self._earlier[before.key] = before
            self._holder = self._holder or before.key
            self._began_at, self.joining = now, (main.key,)
        if main is not None and self.joining:
            if main.key not in prepared and now < self._began_at + JOIN_TIMEOUT:
                self.current = self._mark(memberships, main)
                return self._began_at + JOIN_TIMEOUT - now
            self._began_at, self.joining = now, ()
        switches_at, ends_at = self._began_at + OVERLAP, self._began_at + OVERLAP + DRAIN
        if main is None or not self._earlier or now >= ends_at:
            self.current, self.joining, self._earlier, self._holder = list(memberships), (), {}, None
            return None
        if now >= switches_at:
            self._holder = None
        self.current = self._mark(memberships, main)
        return (ends_at if now >= switches_at else switches_at) - now

    def _mark(self, memberships: Sequence[Membership], main: Membership) -> list[Membership]:
        """Return the memberships with the handover. An earlier main service stays registered, even without calls."""
        by_key = {item.key: item for item in memberships}
        for key, item in self._earlier.items():
            by_key.setdefault(key, item._replace(is_ready=False, is_main=False, is_direct=False))
        services = tuple(dict.fromkeys((self._holder or main.key, main.key, *self._earlier)))
        for key in services:
            by_key[key] = by_key[key]._replace(handover=services)
        return list(by_key.values())
