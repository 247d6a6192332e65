"""Makes sure that an Envoy does not keep a listener, a route table or a filter that admits more than its successor.

Envoy keeps the earlier version of a resource that it rejects, and may apply nothing else of that response. So a change
that takes a right away is followed until Envoy accepts something in its place; each rejection leads to the next `Step`.

Envoy may also apply a part of a response that it rejects. After a reconnect it presents only the versions that it has
acknowledged, so what that part admits would be unknown. Listeners that decide on access are therefore sent again alone.

Nor does a denial wait for long behind other changes, such as a cluster that does not become ready: see `hurry`.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import IntEnum

from mesh.envoy.delta.subscription import NO_NAMES, Subscription
from mesh.envoy.resource import Resource

Substitute = Callable[[], Resource | None]
"""Returns a resource that Envoy should accept, and that admits no more than the rejected one; None if there is none."""


def no_substitute() -> None:
    """The `Substitute` of a resource that can only be removed."""


class Step(IntEnum):
    """What Envoy is sent."""

    WITH_OTHERS = 0
    """The resource or its removal, in an ordinary response."""
    ALONE = 1
    """The resource in a response of its own, as another one may have been the reason."""
    SUBSTITUTE = 2
    REMOVAL = 3


@dataclass(slots=True)
class _Revocation:
    substitute: Substitute | None
    """None if the change takes no right away, and only needs an answer of its own."""
    step: Step = Step.WITH_OTHERS
    nonce: str = ""
    """That of the response for this step, once it is sent."""
    is_urgent: bool = False
    """Whether a right is taken away; otherwise the change only has to be recorded in Envoy's version."""


class Revocations:
    """The changes of one kind of resource that take a right away, and that Envoy has not accepted yet."""

    __slots__ = ("_announced", "_open", "_subscription", "removed", "replaced")

    def __init__(self, subscription: Subscription) -> None:
        self._subscription = subscription
        self._announced: dict[str, _Revocation] = {}
        self._open: dict[str, _Revocation] = {}
        self.replaced: frozenset[str] = NO_NAMES
        """The resources in whose place Envoy has accepted something after a rejection, until it accepts them."""
        self.removed: frozenset[str] = NO_NAMES
        """Those of them that it has not got any version of."""

    def __bool__(self) -> bool:
        return bool(self._open or self._announced)

    def announce(self, name: str, substitute: Substitute, is_urgent: bool) -> None:
        """Note that a resource of the next target may admit less than the version that Envoy has."""
        self._announced[name] = _Revocation(substitute, is_urgent=is_urgent)

    def handle_target(self) -> None:
        """Begin to follow what was announced, now that the subscription has its target."""
        for name, item in self._announced.items():
            if self._may_be_outdated(name):
                item.is_urgent |= name in self._open and self._open[name].is_urgent
                self._open[name] = item
        self._announced.clear()
        self.drop_needless()

    def drop_needless(self) -> None:
        """Forget the changes that were never sent, if Envoy has turned out not to need them."""
        unsent = [name for name, item in self._open.items() if item.step is Step.WITH_OTHERS and not item.nonce]
        for name in unsent:
            if not self._may_be_outdated(name):
                del self._open[name]

    def _may_be_outdated(self, name: str) -> bool:
        state = self._subscription
        return not state.is_active or name in state.outdated or (state.is_wildcard and name in state.obsolete)

    def list_removals(self) -> list[str]:
        """Return the resources whose removal Envoy has not acknowledged yet."""
        return [name for name, item in self._open.items() if item.nonce and self._subscription.version(name) is None]

    def list_waiting(self) -> list[str]:
        """Return the resources that take a right away from a version which Envoy has, and that are not sent yet."""
        return [
            name
            for name, item in self._open.items()
            if item.is_urgent and item.step is Step.WITH_OTHERS and not item.nonce
            if self._subscription.version(name) is not None
        ]

    def hurry(self) -> None:
        """Let the waiting resources be sent alone, whatever else is pending."""
        for name in self.list_waiting():
            self._open[name].step = Step.ALONE
            self._subscription.stop_waiting()

    def note_response(self, nonce: str, names: Collection[str], removed: Collection[str]) -> None:
        """Note an ordinary response. Each of the `removed` takes away all that its resource has admitted."""
        for name in self._open.keys() & names:
            if self._open[name].step is Step.WITH_OTHERS:
                self._open[name].nonce = nonce
        for name in removed:
            self._open[name] = _Revocation(no_substitute, nonce=nonce)

    def handle_ack(self, nonce: str, names: Collection[str], is_rejection: bool) -> None:
        """Handle Envoy's ACK or NACK of a response with some resources."""
        for name in [name for name, item in self._open.items() if item.nonce == nonce]:
            item = self._open[name]
            if is_rejection and item.substitute is not None and item.step is not Step.REMOVAL:
                item.step, item.nonce = Step(item.step + 1), ""
                continue
            del self._open[name]
            if item.step >= Step.SUBSTITUTE and name in self._subscription.rejected:
                self.replaced |= {name}
                self.removed = self.removed | {name} if item.step is Step.REMOVAL else self.removed - {name}
        if self.replaced and not is_rejection:
            self.replaced, self.removed = self.replaced.difference(names), self.removed.difference(names)
        if is_rejection and len(names) > 1:
            for resource in filter(None, map(self._subscription.resources.get, names)):
                if resource.decides_access:
                    self._open.setdefault(resource.name, _Revocation(None, Step.ALONE))

    def find_due(self) -> str | None:
        """Return the name of a resource that needs a response of its own."""
        for name, item in list(self._open.items()):
            if item.substitute is None and name not in self._subscription.resources:
                del self._open[name]
            elif item.step is not Step.WITH_OTHERS and not item.nonce:
                return name
        return None

    def take_step(self, name: str, nonce: str) -> Resource | None:
        """Return what the response with a nonce has for a due resource; None stands for its removal."""
        item, wanted = self._open[name], self._subscription.resources.get(name)
        item.nonce = nonce
        if item.step is Step.ALONE and wanted is not None:
            return wanted
        if item.step is not Step.REMOVAL and item.substitute and (substitute := item.substitute()):
            item.step = Step.SUBSTITUTE
            return substitute
        item.step = Step.REMOVAL
        return None
