"""The lifetime of a Vault token, and when to renew or to replace it."""

import enum
from collections.abc import Mapping
from typing import Any, NamedTuple


class LeaseAction(enum.Enum):
    """The action that a token needs."""

    KEEP = enum.auto()
    RENEW = enum.auto()
    REPLACE = enum.auto()
    """It cannot be renewed, or only for a shorter TTL than at first: it is nearing its maximum lifetime."""


class Lease(NamedTuple):
    """A token; times in seconds, `granted` on any clock."""

    token: str
    granted: float
    ttl: float = 0.0
    """Seconds from `granted` until it expires; 0 means never."""
    renewable: bool = False
    first_ttl: float = 0.0
    has_ended: bool = False
    """Whether Vault no longer knows it."""

    def __repr__(self) -> str:
        return f"Lease({self.granted}, {self.ttl}, {self.renewable})"  # The token is a secret.

    def next_action(self, now: float) -> LeaseAction:
        """Return the action that is due at `now`: none during the first half of the lifetime."""
        if not self.ttl or now < self.granted + self.ttl / 2:
            return LeaseAction.KEEP
        return LeaseAction.RENEW if self.renewable and self.ttl >= self.first_ttl / 2 else LeaseAction.REPLACE

    def is_expired(self, now: float) -> bool:
        """Return whether it has expired."""
        return bool(self.ttl) and now >= self.granted + self.ttl

    def find_remaining(self, now: float) -> float | None:
        """Return the seconds until it expires; None if it never does."""
        if self.has_ended:
            return 0.0
        return self.granted + self.ttl - now if self.ttl else None

    def after_refusal(self, now: float) -> "Lease":
        """Return the token after Vault has refused to renew it. An operator may correct its policy in time."""
        remaining = max(0, round(self.granted + self.ttl - now))
        return self._replace(granted=now, ttl=remaining, has_ended=not remaining)

    def after_renewal(self, auth: Mapping[str, Any], now: float) -> "Lease":
        """Return the token after its renewal; `auth` is from Vault's response."""
        return self._replace(granted=now, ttl=_number(auth, "lease_duration"), renewable=auth.get("renewable") is True)


def from_login(auth: Mapping[str, Any], now: float) -> Lease | None:
    """Return the lease that a login granted; None without a token."""
    token = auth.get("client_token")
    if not isinstance(token, str) or not token or not token.isascii() or not token.isprintable():
        return None
    ttl = _number(auth, "lease_duration")
    return Lease(token, now, ttl, auth.get("renewable") is True, ttl)


def from_lookup(token: str, data: Mapping[str, Any], now: float) -> Lease:
    """Return the lease of a configured token, from Vault's description of it."""
    remaining = _number(data, "ttl")
    ttl = max(remaining, _number(data, "creation_ttl")) if remaining else 0.0
    return Lease(token, now + remaining - ttl, ttl, data.get("renewable") is True, ttl)


def _number(fields: Mapping[str, Any], name: str) -> float:
    value = fields.get(name)
    return float(value) if isinstance(value, int | float) and value > 0 else 0.0
