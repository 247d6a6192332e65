"""The subscription to one kind of resource on one stream.

It holds only how Envoy differs from the target. So an Envoy that is up to date takes no memory for its resources, and a
change costs what has changed.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Set
from itertools import compress, filterfalse, repeat
from operator import attrgetter, ne

from mesh.envoy.resource import NO_RESOURCES, Resource, changed_names, flatten

NO_NAMES: frozenset[str] = frozenset()
"""Shared by all: an empty set takes more memory than the rest of most subscriptions."""
_NONES, _VERSION = repeat(None), attrgetter("version")
_MANY = 32
"""The number of names from which it pays to flatten layers first, and to shrink the dictionaries afterwards."""
_MAX_EARLIER = 7
"""Maximum number of earlier responses that are kept: an Envoy may send requests and never acknowledge."""


class Subscription:
    """`is_wildcard`: Envoy gets all resources of the kind; it requests those of other kinds by name.

    While it `is_active`, Envoy has, or was sent, each of the `resources` that is neither `outdated` nor `unrequested`.
    """

    __slots__ = (
        *("is_wildcard", "is_known", "is_active", "was_sent", "resources", "outdated", "obsolete", "unrequested"),
        *("_missing", "pending", "pending_nonce", "_sent_names", "earlier_responses", "rejected", "problem"),
    )

    def __init__(self, is_wildcard: bool) -> None:
        self.is_wildcard = is_wildcard
        self.is_known = False
        """Whether Envoy has sent a request for this kind."""
        self.is_active = False
        """Whether resources of this kind are sent. Until then Envoy counts as having none."""
        self.was_sent = False
        """Whether any response of this kind was sent, even an empty one."""
        self.resources: Mapping[str, Resource] = NO_RESOURCES
        """The target."""
        self.outdated: dict[str, str | None] = {}
        """For requested resources of the target, the other version that Envoy has; None if it has none."""
        self.obsolete: dict[str, str] = {}
        """The versions of the resources that Envoy has, and the target lacks."""
        self.unrequested: dict[str, None] = {}
        """The resources of the target that Envoy has not requested."""
        self._missing: dict[str, None] = {}
        """The requested resources that the target lacks."""
        self.pending: frozenset[str] = NO_NAMES
        """Names to respond to now, without waiting for an acknowledgement."""
        self.pending_nonce = ""
        """The nonce of the last response, until it is acknowledged."""
        self._sent_names: tuple[str, ...] = ()
        """The names of the resources in it."""
        self.earlier_responses: tuple[tuple[str, tuple[str, ...]], ...] = ()
        """Nonces and names of earlier responses that are not acknowledged yet."""
        self.rejected: frozenset[str] = NO_NAMES
        """The resources that Envoy rejected: all those in a rejected response, since it does not say which."""
        self.problem = ""

    def activate(self, requested: Collection[str], known: Mapping[str, str]) -> None:
        """Begin with the names that Envoy requests first, and the versions that it has."""
        self.is_active = True
        self.pending = NO_NAMES if self.is_wildcard else frozenset(requested) or NO_NAMES
        self._compare_all(self.pending, known)

    def _compare_all(self, requested: Set[str], known: Mapping[str, str]) -> None:
        resources = flatten(self.resources)
        if not self.is_wildcard:
            self.unrequested = dict.fromkeys(filterfalse(requested.__contains__, resources))
            has_others = len(requested) > len(resources) - len(self.unrequested)
            self._missing = dict.fromkeys(filterfalse(resources.__contains__, requested)) if has_others else {}
        others = filterfalse(resources.__contains__, known)
        self.obsolete = {name: known[name] for name in others} if resources else dict(known)
        if known or self.unrequested:
            different = compress(resources, map(ne, map(known.get, resources), map(_VERSION, resources.values())))
            self.outdated = {name: known.get(name) for name in different if name not in self.unrequested}
        else:
            self.outdated = dict.fromkeys(resources)

    def set_resources(self, resources: Mapping[str, Resource]) -> bool:
        """Replace the target; returns whether that may change what Envoy gets."""
        previous, self.resources = self.resources, resources
        if not self.is_active:
            return False
        if previous is NO_RESOURCES:
            self._compare_all(self._missing.keys(), self.obsolete)
            return bool(resources)
        names = changed_names(previous, resources)
        if len(names) >= _MANY:
            previous, resources = flatten(previous), flatten(resources)
        for name in names:
            self._replace(name, previous.get(name), resources.get(name))
        self._shrink(len(names))
        return bool(names)

    def _replace(self, name: str, old: Resource | None, new: Resource | None) -> None:
        if old is None:
            version, is_requested = self.obsolete.pop(name, None), self.is_wildcard or name in self._missing
            self._missing.pop(name, None)
        elif name in self.unrequested:
            version, is_requested = self.unrequested.pop(name), False
        else:
            version, is_requested = self.outdated.pop(name, old.version), True
        if new is None:
            if version is not None:
                self.obsolete[name] = version
            if is_requested and not self.is_wildcard:
                self._missing[name] = None
        elif not is_requested:
            self.unrequested[name] = None
        elif version != new.version:
            self.outdated[name] = version

    def _shrink(self, changes: int) -> None:
        """A dictionary keeps the room of what was removed from it, and iterating over that takes time."""
        if changes >= _MANY:
            self.outdated, self.obsolete = dict(self.outdated.items()), dict(self.obsolete.items())
            self.unrequested, self._missing = dict(self.unrequested.items()), dict(self._missing.items())

    def version(self, name: str) -> str | None:
        """Return the version of a resource that Envoy has, or that was sent."""
        if not self.is_active or name in self.unrequested:
            return None
        resource = self.resources.get(name)
        return self.obsolete.get(name) if resource is None else self.outdated.get(name, resource.version)

    def replace_versions(self, names: Iterable[str], placeholder: str) -> None:
        """Let those of some resources that Envoy has count as having another version."""
        for name in names:
            if self.version(name) is not None:
                (self.outdated if name in self.resources else self.obsolete)[name] = placeholder

    def forget(self, name: str) -> None:
        """Note that Envoy no longer has a resource."""
        if self.obsolete.pop(name, None) is None and name in self.resources and name not in self.unrequested:
            self.outdated[name] = None

    def list_present(self) -> Set[str]:
        """Return the names of all resources that Envoy has."""
        absent = (name for name, version in self.outdated.items() if version is None)
        present = flatten(self.resources).keys() - absent - self.unrequested.keys() if self.is_active else set()
        return present | self.obsolete.keys()

    def select_requested(self, names: Iterable[str]) -> Set[str]:
        """Return those of some names that Envoy has requested."""
        wanted = set(names) if self.is_active else set()
        resources = flatten(self.resources) if len(wanted) >= _MANY else self.resources
        return {name for name in wanted if name in self._missing or name in resources} - self.unrequested.keys()

    def select_missing(self, requested: Set[str]) -> Set[str]:
        """Return those of some requested names that the target lacks."""
        return self._missing.keys() & requested if self._missing else NO_NAMES

    def subscribe(self, names: Collection[str]) -> None:
        """Handle a later request by name."""
        for name in names:
            if name in self.unrequested:
                self.outdated[name] = self.unrequested.pop(name)
            elif name not in self.resources:
                self._missing[name] = None
        self.pending = self.pending.union(names)
        self._shrink(len(names))

    def unsubscribe(self, names: Collection[str]) -> None:
        """Handle the end of requests by name."""
        for name in names:
            for states in (self.outdated, self.obsolete, self._missing):
                states.pop(name, None)
            if name in self.resources:
                self.unrequested[name] = None
        self.pending = self.pending.difference(names) or NO_NAMES
        self.set_rejected(self.rejected.difference(names))
        self._shrink(len(names))

    def note_response(self, nonce: str, names: tuple[str, ...], removed: Collection[str]) -> None:
        """Note that resources of the target were sent, and others removed."""
        self.stop_waiting()
        self.was_sent, self.pending_nonce, self._sent_names = True, nonce, names
        if self.pending:
            self.pending = self.pending.difference(names, removed) or NO_NAMES
        deque(map(self.outdated.pop, names, _NONES), 0)
        for name in removed:
            self.forget(name)
        self._shrink(len(names) + len(removed))
        if not self.outdated:
            self.outdated.clear()  # That frees its table.

    def stop_waiting(self) -> None:
        """Stop waiting for the acknowledgement of the last response; it may still come."""
        if self.pending_nonce:
            self.earlier_responses = (*self.earlier_responses[-_MAX_EARLIER:], (self.pending_nonce, self._sent_names))
            self.pending_nonce, self._sent_names = "", ()

    def handle_ack(self, nonce: str, problem: str | None) -> tuple[str, ...]:
        """Handle Envoy's ACK or NACK of a response; returns the names of the resources in that."""
        if nonce == self.pending_nonce:
            names, self.pending_nonce, self._sent_names, self.earlier_responses = self._sent_names, "", (), ()
        else:
            names = dict(self.earlier_responses).get(nonce, ())
            if self.earlier_responses and self.earlier_responses[-1][0] == nonce:  # Envoy answers in order.
                self.earlier_responses = ()
        if problem is not None:
            self.problem = problem or "rejected without a reason"
            self.set_rejected(self.rejected.union(names))
        elif self.rejected:
            self.set_rejected(self.rejected.difference(names))
        return names

    def set_rejected(self, names: frozenset[str]) -> None:
        """Replace the rejected resources; without any there is no problem."""
        self.rejected = names or NO_NAMES
        if not names:
            self.problem = ""
