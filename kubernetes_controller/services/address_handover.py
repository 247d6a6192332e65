"""Times the handover of a Pod's address when its main service changes; see `mesh.services.pod_addresses`. Pure."""

from collections.abc import Container, Sequence

from kubernetes_controller.services.memberships import DRAIN, OVERLAP, Membership, ServiceKey


class AddressHandover:
    """The main services that one Pod has had during the last seconds."""

    __slots__ = ("_began_at", "_earlier", "_holder", "_main", "current")

    def __init__(self) -> None:
        self.current: list[Membership] = []
        """The memberships to register."""
        self._main: Membership | None = None
        self._earlier: dict[ServiceKey, Membership] = {}
        """Empty unless a handover is under way."""
        self._holder: ServiceKey | None = None
        """The earlier service that still has the address."""
        self._began_at = 0.0

    def advance(self, memberships: Sequence[Membership], joining: Container[ServiceKey], now: float) -> float | None:
        """Update `current` for the memberships of a transition; returns the seconds until it changes again.

        The handover waits while the Pod is `joining` its main service: until then its proxy lacks that certificate.
        """
        before, main = self._main, next((item for item in memberships if item.is_main), None)
        self._main = main
        if before is not None and main is not None and before.key != main.key:
            self._earlier.pop(main.key, None)
            self._earlier[before.key] = before
            self._holder = self._holder or before.key
            self._began_at = now
        if main is not None and main.key in joining:
            self._began_at = now
        switches_at, ends_at = self._began_at + OVERLAP, self._began_at + OVERLAP + DRAIN
        if main is None or not self._earlier or now >= ends_at:
            self.current, self._earlier, self._holder = list(memberships), {}, None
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
