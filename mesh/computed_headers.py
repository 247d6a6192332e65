"""Conditions of intentions on the claims of tokens and on the called port, written as headers that a proxy computes.

`:claim {…}` and `:port {…}` are present when the condition in their name holds, `:no-claim {…}` and `:no-port {…}`
when it does not. No request can carry such a header, so for proxies that do not know them all four are absent. The
writer of an intention thus chooses what those proxies assume: a permission that allows requires `:claim` to be present,
which is false there, and one that denies requires `:no-claim` to be absent, which is true. So older proxies deny more,
never less. The exception is `requestPrincipals: ["*"]`, for which they accept any valid token, even without a subject.
"""

from typing import NamedTuple, Protocol

import msgspec

from model.structs.intentions import IntentionHTTPHeaderPermission


class Claim(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The condition that a provider's valid token has a claim, or a list item in it, matching one of `values`.

    Values are patterns, see `parse_pattern`. With `split`, a string counts as the list of its words.
    """

    provider: str
    path: tuple[str, ...]
    values: tuple[str, ...]
    split: bool = False


class Port(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The condition that a request is for one of these port numbers of the service."""

    numbers: tuple[int, ...]


_KINDS: dict[str, type[Claim] | type[Port]] = {"claim": Claim, "port": Port}


class Computed(NamedTuple):
    """The meaning of a computed header's match: that the `condition` holds, or that it does not."""

    condition: Claim | Port
    holds: bool


class Pattern(NamedTuple):
    """A pattern: `kind` is "exact", "prefix", "suffix", or "any" for any non-empty string."""

    kind: str
    text: str


def parse_pattern(value: str) -> Pattern:
    """Parse `abc`, `abc*`, `*abc` or `*`, as Istio does: any other asterisk is literal."""
    if value == "*":
        return Pattern("any", "")
    if value.startswith("*"):
        return Pattern("suffix", value[1:])
    return Pattern("prefix", value[:-1]) if value.endswith("*") else Pattern("exact", value)


def compose_header(computed: Computed, assumed: bool) -> IntentionHTTPHeaderPermission:
    """Compose the match for a condition; `assumed` is its result in proxies that cannot compute it."""
    kind = "claim" if isinstance(computed.condition, Claim) else "port"
    negation = "no-" if computed.holds == assumed else ""
    name = f":{negation}{kind} {msgspec.json.encode(computed.condition).decode()}"
    return IntentionHTTPHeaderPermission(name=name, present=True, invert=assumed)


class _HeaderMatch(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def present(self) -> bool: ...
    @property
    def invert(self) -> bool: ...


def parse_header(header: _HeaderMatch) -> Computed | None:
    """Return the meaning of a match; None for one of an ordinary header."""
    if not (header.present and header.name.startswith(":")):
        return None
    word, _, text = header.name[1:].partition(" ")
    kind = _KINDS.get(word.removeprefix("no-"))
    try:
        condition: Claim | Port | None = msgspec.json.decode(text, type=kind) if kind is not None else None
    except (msgspec.DecodeError, UnicodeError):
        return None
    if condition is None or (isinstance(condition, Claim) and not (condition.values and all(condition.path))):
        return None  # Envoy would reject all of the service's rules.
    return Computed(condition, word.startswith("no-") == header.invert)
