"""Load balancing: weighted round robin over nearby endpoints, with recently failed ones last. Pure."""

from collections.abc import Sequence

from mesh.snapshot.parts import Endpoint

PENALTY = 5.0
"""Seconds for which an endpoint that failed comes last."""


class RoundRobin:
    """Smooth weighted round robin over endpoints. Times are seconds of the caller's clock."""

    def __init__(self) -> None:
        self._credit: dict[tuple[str, int], int] = {}
        self._failed: dict[tuple[str, int], float] = {}

    def order(self, endpoints: Sequence[Endpoint], now: float) -> list[Endpoint]:
        """Return all endpoints in the order in which to try them."""
        if not endpoints:
            return []
        current = {(endpoint.address, endpoint.port) for endpoint in endpoints}
        self._credit = {key: value for key, value in self._credit.items() if key in current}
        self._failed = {key: at for key, at in self._failed.items() if key in current and now - at < PENALTY}
        standings = {
            endpoint: ((endpoint.address, endpoint.port) in self._failed, endpoint.priority) for endpoint in endpoints
        }
        best = min(standings.values())
        total = 0
        for endpoint, standing in standings.items():
            if standing == best:  # Endpoints that are not eligible yet must not accumulate credit.
                key = (endpoint.address, endpoint.port)
                weight = max(1, endpoint.weight)
                total += weight
                self._credit[key] = self._credit.get(key, 0) + weight
        ranked = sorted(
            endpoints,
            key=lambda endpoint: (standings[endpoint], -self._credit.get((endpoint.address, endpoint.port), 0)),
        )
        self._credit[(ranked[0].address, ranked[0].port)] -= total
        return ranked

    def mark_failed(self, endpoint: Endpoint, now: float) -> None:
        """Note that a connection to an endpoint could not be made."""
        self._failed[(endpoint.address, endpoint.port)] = now
