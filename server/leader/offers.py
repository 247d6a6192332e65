"""When a peer learns that its calls to a service take another path; see `mesh.snapshot.peer_paths`. Sans-IO."""

import math
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from mesh.snapshot.peer_paths import CALLER_DELAY, GATEWAY_DELAY, LAST_CALLER_DELAY
from model.structs.catalog import CheckServiceNode, PeeringServiceMeta


class OfferedPath(NamedTuple):
    """Whether requests are relayed, and the server name for connections that are not."""

    is_relayed: bool
    direct_name: str


class OfferHistory:
    """What one peer has been told about one service. `now` is in seconds, from a monotonic clock."""

    __slots__ = (
        "_changed_at",
        "_direct_identities",
        "_gateways",
        "_latest_path",
        "_moved_at",
        "_path",
        "_relayed_only_at",
        "next_deadline",
    )

    def __init__(self) -> None:
        self._path: OfferedPath | None = None
        self._gateways: Sequence[CheckServiceNode] = ()
        self._moved_at: float | None = None
        """Since when the path that the peer knows is not the current one."""
        self._latest_path: OfferedPath | None = None
        self._changed_at = -math.inf
        """Since when `_latest_path` is the current one."""
        self._direct_identities: Sequence[str] = ()
        self._relayed_only_at = -math.inf
        self.next_deadline = math.inf
        """When `choose` has another result for the same arguments."""

    def choose(self, path: OfferedPath, gateways: Sequence[CheckServiceNode], now: float) -> list[CheckServiceNode]:
        """Return the rows that the peer is to have now, given those for the current path."""
        if path != self._latest_path:
            self._latest_path, self._changed_at = path, now
        if self._path is not None and path != self._path:
            if self._moved_at is None:
                self._moved_at = now
            # Each change needs its own delay, but the path that the peer knows does not stay open for ever.
            ready_at = self._changed_at + _find_delay(self._path, path)
            self.next_deadline = min(ready_at, self._moved_at + 2 * CALLER_DELAY)
            if now < self.next_deadline:
                return [_announce_name(row, path.direct_name) for row in self._gateways]
            if path.is_relayed and not self._path.is_relayed and self._gateways:
                self._direct_identities = _meta_of(self._gateways[0]).spiffe_id or ()
                self._relayed_only_at = self._moved_at + LAST_CALLER_DELAY
        self._path, self._gateways, self._moved_at = path, gateways, None
        if path.is_relayed and now < self._relayed_only_at:
            self.next_deadline = self._relayed_only_at
            return [_add_identities(row, self._direct_identities) for row in gateways]
        self.next_deadline = math.inf
        return list(gateways)


def _find_delay(known: OfferedPath, current: OfferedPath) -> float:
    """Return the seconds that gateways and proxies get before callers learn of a change."""
    if current.is_relayed or not known.is_relayed:
        return CALLER_DELAY
    # Gateways soon cease to relay, so callers wait only if gateways must first learn where a server name leads.
    return GATEWAY_DELAY if current.direct_name != known.direct_name else 0.0


def _announce_name(row: CheckServiceNode, name: str) -> CheckServiceNode:
    """Add a third server name, for which the peer's own gateways must be ready before its callers use it."""
    meta = _meta_of(row)
    if not meta.sni or name in meta.sni:
        return row
    return _with_meta(row, replace(meta, sni=[meta.sni[0], meta.sni[-1], name]))


def _add_identities(row: CheckServiceNode, identities: Sequence[str]) -> CheckServiceNode:
    """Let callers also accept a gateway that does not relay yet. A list that is new replaces their connections."""
    meta = _meta_of(row)
    accepted = list(dict.fromkeys((*(meta.spiffe_id or ()), *identities)))
    return _with_meta(row, replace(meta, spiffe_id=[*accepted, f"{accepted[0]}/moving"]))  # No certificate has that.


def _meta_of(row: CheckServiceNode) -> PeeringServiceMeta:
    assert row.service is not None
    assert row.service.connect.peer_meta is not None
    return row.service.connect.peer_meta


def _with_meta(row: CheckServiceNode, meta: PeeringServiceMeta) -> CheckServiceNode:
    assert row.service is not None
    return replace(row, service=replace(row.service, connect=replace(row.service.connect, peer_meta=meta)))
