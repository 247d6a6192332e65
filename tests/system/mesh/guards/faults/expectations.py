"""What calls must do at a given time, from the history of rules and faults. It imports nothing of lictor.

The promises are those of "Open connections" in `docs/mesh.md`, and those about proxies that are not up to date.
"""

import math

from tests.system.mesh.guards.faults.faults import Effect
from tests.system.mesh.guards.faults.rules import (
    BUILT_IN,
    DIRECT,
    GUARDS,
    LOCAL,
    TRANSPARENT,
    admits,
    allows,
    list_guards,
    list_revoked,
    may_revoke,
)

HEALTHY, IMPAIRED = 10, 40
"""The promised seconds until a denial holds: without a fault, and for each fault of the proxy."""
CUT_OFF = 70
"""Seconds until a proxy that is cut off is critical, or not current: an agent notices silence after 50."""
SLACK = 20
"""Seconds that every deadline adds for a busy machine."""


class Expectations:
    """Times are seconds of any clock. A confirmation is an exit of `connect status -wait` with 0."""

    def __init__(self, world, calls):
        self.world, self.calls, self.faults = world, calls, []
        self._worlds = [world]
        """Those since the last confirmation."""
        self.denied_at = {}
        """By guard and call, for the denials since the last confirmation. Infinite while one is being written."""
        self._confirmed_at = {}
        """The same for earlier denials, with the time of their confirmation."""
        self._narrowed = set()
        """The proxies that have lost a right since the last confirmation."""
        self.draining_until = {}

    def list_effects(self, name):
        return [fault.effects[name] for fault in self.faults if name in fault.effects]

    def has_fault(self, *kinds):
        return any(fault.kind in kinds for fault in self.faults)

    # Events

    def begin_change(self, world):
        for guard in GUARDS:
            revoked = list_revoked(self.world, world, guard)
            self.denied_at |= {(guard, call): math.inf for call in revoked if call in self.calls}
            if may_revoke(self.world, world, guard):
                self._narrowed.add(guard)
            if any(call.source.name == TRANSPARENT for call in revoked):
                self._narrowed.add(TRANSPARENT)  # It may lose a destination.
        self.denied_at = {key: time for key, time in self.denied_at.items() if not admits(world, *key)}
        self.world = world
        self._worlds.append(world)

    def end_change(self, now):
        self.denied_at = {key: min(time, now) for key, time in self.denied_at.items()}

    def confirm(self, now):
        self._confirmed_at |= dict.fromkeys(self.denied_at, now)
        self.draining_until |= dict.fromkeys(self._narrowed, now + HEALTHY)
        self._worlds, self.faults, self.denied_at, self._narrowed = [self.world], [], {}, set()

    # Denied calls

    def find_deadline(self, call, is_open=False):
        """Return when a call has to be refused, or ended if it `is_open`; infinite if it need not."""
        guards = [guard for guard in list_guards(call) if not admits(self.world, guard, call)]
        return min((self._find_deadline(guard, call, is_open) for guard in guards), default=math.inf)

    def _find_deadline(self, guard, call, is_open):
        if (guard, call) not in self.denied_at:
            return self._confirmed_at.get((guard, call), 0) + HEALTHY + SLACK if is_open else 0
        since, effects = self.denied_at[guard, call], self.list_effects(guard)
        if Effect.CUT_OFF not in effects:
            return since + (IMPAIRED * len(effects) or HEALTHY) + SLACK
        caller = call.source.name
        is_led_away = not is_open and caller not in (DIRECT, guard) and not self.list_effects(caller)
        return since + self.find_detection_time(guard) + HEALTHY if is_led_away else math.inf

    def find_detection_time(self, name):
        """Return the seconds within which a proxy's fault has to show."""
        effects = self.list_effects(name)
        return sum(CUT_OFF if effect is Effect.CUT_OFF else IMPAIRED for effect in effects) + SLACK

    # Allowed calls

    def _may_be_closed(self, call):
        if any(guard in self._narrowed and self.list_effects(guard) for guard in list_guards(call)):
            return True
        caller = call.source.name
        return caller == TRANSPARENT and caller in self._narrowed and Effect.REJECTING in self.list_effects(caller)

    def requires(self, call):
        """Return whether a new call has to pass."""
        if self.has_fault("agent_outage", "agent_restart") and call.destination in LOCAL and call.source.name != DIRECT:
            return False  # Callers avoid a node that gossip has declared failed.
        return all(allows(world, call) for world in self._worlds) and not self._may_be_closed(call)

    def may_cut(self, call, now):
        """Return whether an open call may end. Envoy ends allowed ones, too, at a port that has lost a right."""
        if not all(allows(world, call) for world in self._worlds) or self._may_be_closed(call):
            return True
        names = {call.source.name, *list_guards(call)}
        if call.destination == BUILT_IN:
            names.remove(BUILT_IN)
        return any(name in self._narrowed or now < self.draining_until.get(name, 0) for name in names)
