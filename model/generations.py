"""Generations: a datacenter that is rebuilt from a snapshot is not its original. See docs/decisions/generations.md."""

import re
import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

from model.go.time import GoTime

FIRST = 1
"""The number of a datacenter that was never rebuilt."""
STATE_KEY = "lictor-generation"
"""The system metadata with `StoredGeneration` as JSON; absent in the first generation."""
CERTIFICATE_PREFIX = "generation "
"""How the organizational unit in a server's certificate begins."""
PROMOTE = "lictor cluster promote"
REPLACED = "has replaced"
"""Each refusal has this text, or `PROMOTE`."""
MAX_DATACENTERS = 1000
_MICROSECONDS = 1_000_000
_TEXT = re.compile(r"([1-9][0-9]{0,16})(-copy)?")


class Generation(NamedTuple):
    """`number` is the time of the rebuild, in microseconds. Nobody follows a copy unless an operator has moved it."""

    number: int = FIRST
    is_copy: bool = False

    def format(self) -> str:
        return f"{self.number}{'-copy' if self.is_copy else ''}"

    def describe(self) -> str:
        """Return a noun for messages."""
        if self.number == FIRST:
            return "the original cluster"
        moment = GoTime.from_unix(self.number // _MICROSECONDS).rfc3339()
        return (
            f"the copy that was restored at {moment}" if self.is_copy else f"the cluster that was rebuilt at {moment}"
        )

    def succeeds(self, other: "Generation") -> bool:
        """Return whether this is a later generation than another, or the same one after its promotion."""
        return (self.number, not self.is_copy) > (other.number, not other.is_copy)


def parse_generation(text: str) -> Generation | None:
    """Return the generation in a tag, a certificate or a reply; None for Consul and releases before 0.9."""
    match = _TEXT.fullmatch(text)
    return Generation(int(match[1]), bool(match[2])) if match else None


def create_generation(previous: int, is_copy: bool) -> Generation:
    """Return a new generation, which is later than the one numbered `previous` even if the clock is behind."""
    return Generation(max(round(time.time() * _MICROSECONDS), previous + 1), is_copy)


class KnownGenerations:
    """The generation of each datacenter that an agent has been part of, or connected to.

    A client follows its servers to a later generation. A server's own comes only from its state.
    """

    def __init__(self, datacenter: str = "", is_server: bool = False, known: Mapping[str, Generation] = {}) -> None:
        self._datacenter = datacenter.lower()
        self._is_server = is_server
        self.by_datacenter = {name.lower(): generation for name, generation in known.items()}
        self.on_change: list[Callable[[], None]] = []

    @property
    def own(self) -> Generation | None:
        """That of this agent's datacenter; None until it is known, and in clusters that were set up by hand."""
        return self.by_datacenter.get(self._datacenter)

    @property
    def is_copy(self) -> bool:
        return self.own is not None and self.own.is_copy

    def explain_refusal(self, datacenter: str, theirs: Generation | None) -> str:
        """Return why a server must not be used, as the end of a sentence about it; "" if it may."""
        name = datacenter.lower() or self._datacenter
        known = self.by_datacenter.get(name)
        if theirs is None or (known is not None and known.number == theirs.number):
            return ""
        if known is None and name == self._datacenter:
            return ""
        if known is not None and theirs.number < known.number:
            return f"belongs to {theirs.describe()}, which {known.describe()} {REPLACED}"
        if theirs.is_copy:
            return f"belongs to {theirs.describe()}, which nobody follows until `{PROMOTE}` is run there"
        if self._is_server and name == self._datacenter:
            return f"belongs to {theirs.describe()}, which {REPLACED} this server's"
        return ""

    def follow(self, datacenter: str, theirs: Generation | None) -> None:
        """Note the generation of a live server that has been admitted."""
        name = datacenter.lower()
        if theirs is None or (self._is_server and name == self._datacenter):
            return
        if not self.explain_refusal(name, theirs) and len(self.by_datacenter) < MAX_DATACENTERS:
            self._advance(name, theirs)

    def set_own(self, generation: Generation) -> None:
        """Note the generation in a server's state. An earlier one is ignored: the log may be replayed."""
        self._advance(self._datacenter, generation)

    def forget(self, datacenter: str) -> None:
        """Forget another datacenter, whose name a new one may get."""
        if datacenter.lower() != self._datacenter and self.by_datacenter.pop(datacenter.lower(), None) is not None:
            self._notify()

    def _advance(self, name: str, generation: Generation) -> None:
        known = self.by_datacenter.get(name)
        if known is None or generation.succeeds(known):
            self.by_datacenter[name] = generation
            self._notify()

    def _notify(self) -> None:
        for callback in self.on_change:
            callback()
