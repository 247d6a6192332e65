"""Which Deployment has which plan and port. A change costs only as much as the plans that it affects. Pure.

All controllers must agree, in whatever order they saw the changes. So the result is always that of going through the
Deployments from the oldest, and giving each the first free port from its hash on.
"""

import zlib
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Metadata, Pod, Service
from kubernetes_controller.on_demand.plans import Deployment, SleepError, SleepPlan, is_on_demand, parse_plan
from kubernetes_controller.pods.standalone import Selectors

PORTS = range(10_000, 20_000)
"""The ports of stand-ins. One for each Deployment: a server name does not tell which of a service's is meant."""
MAX_PLANS = 1000
"""Maximum Deployments on demand in one namespace, and a fifth of those in the cluster."""


class _Claim(NamedTuple):
    """A Deployment's claim to a port. Older ones sort first."""

    created: str
    uid: str
    key: Key


class PlanIndex:
    """Follows Services and Deployments. `outdated` has the Deployments for which the caller has to call `update`."""

    def __init__(self) -> None:
        self.outdated: set[Key] = set()
        self._selectors = Selectors()
        self._services: dict[Key, tuple[SleepPlan, Mapping[str, str]]] = {}
        """The plans and selectors of those with valid annotations."""
        self._invalid: dict[Key, tuple[Metadata, str]] = {}
        self._by_label: dict[tuple[str, str, str], set[Key]] = {}
        """Deployments, by their namespace and each label of their Pods."""
        self._wanted: dict[Key, tuple[_Claim, SleepPlan]] = {}
        """Those without a port are beyond the limits."""
        self._ports: dict[Key, int] = {}
        self._claims: dict[int, _Claim] = {}
        self._counts = Counter[str]()
        """Of `_wanted`, by namespace."""
        self._changed: set[Key] = set()
        self._may_exceed_limits = False

    def service_changed(self, before: Service | None, after: Service | None) -> bool:
        """Apply an informer's change; returns whether it concerns plans."""
        if before is not None:
            self._invalid.pop(before.metadata.key, None)
            if self._services.pop(before.metadata.key, None):
                self._selectors.update(before, None)
                self.outdated |= self._list_selected(before.metadata.namespace, before.spec.selector or {})
        if after is not None and is_on_demand(after):
            try:
                self._services[after.metadata.key] = parse_plan(after), (selector := after.spec.selector or {})
                self._selectors.update(None, after)
                self.outdated |= self._list_selected(after.metadata.namespace, selector)
            except SleepError as error:
                self._invalid[after.metadata.key] = after.metadata, str(error)
        return is_on_demand(before) or is_on_demand(after)

    def deployment_changed(self, before: Deployment | None, after: Deployment | None) -> bool:
        """Apply an informer's change; returns whether it concerns plans."""
        old, new = (item and (item.metadata.uid, item.spec.template.metadata.labels) for item in (before, after))
        if old == new:
            return False
        if before is not None:
            self.outdated.add(key := before.metadata.key)
            for name, value in before.spec.template.metadata.labels.items():
                self._by_label[key[0], name, value].discard(key)
                if not self._by_label[key[0], name, value]:
                    del self._by_label[key[0], name, value]
        if after is not None:
            self.outdated.add(key := after.metadata.key)
            for name, value in after.spec.template.metadata.labels.items():
                self._by_label.setdefault((key[0], name, value), set()).add(key)
        return True

    def _list_selected(self, namespace: str, selector: Mapping[str, str]) -> set[Key]:
        groups = (self._by_label.get((namespace, name, value), set()) for name, value in selector.items())
        return set.intersection(*sorted(groups, key=len))

    def update(self, key: Key, deployment: Deployment | None) -> None:
        """Find the plan of a Deployment, or remove it."""
        self._changed.add(key)
        if self._wanted.pop(key, None):
            self._counts[key[0]] -= 1
            if not self._counts[key[0]]:
                del self._counts[key[0]]
            self._release_port(key)
        if deployment is None:
            return
        pod = Pod(Metadata(namespace=key[0], labels=deployment.spec.template.metadata.labels))
        if plans := [self._services[key[0], name][0] for name in sorted(self._selectors.selecting(pod))]:
            claim = _Claim(deployment.metadata.creation_timestamp, deployment.metadata.uid, key)
            self._wanted[key] = claim, max(plans, key=lambda plan: plan.idle_after)
            self._counts[key[0]] += 1
            if self._counts[key[0]] > MAX_PLANS or len(self._wanted) > 5 * MAX_PLANS:
                self._may_exceed_limits = True
            else:
                self._assign_port(claim)

    def take_changes(self) -> dict[Key, SleepPlan | None]:
        """Return the plans that may have changed since the last call; None for a Deployment without one."""
        if self._may_exceed_limits:
            self._apply_limits()
        changed, self._changed = self._changed, set()
        ports = self._ports
        return {key: self._wanted[key][1]._replace(port=ports[key]) if key in ports else None for key in changed}

    def list_problems(self) -> list[tuple[Metadata, str]]:
        """Return the Services whose annotations have no effect, and why."""
        problems = list(self._invalid.values())
        for key in self._wanted.keys() - self._ports.keys():
            text = "its namespace or the cluster has too many Deployments on demand"
            problems.append((self._wanted[key][1].service, text))
        for (namespace, _), (plan, selector) in self._services.items():
            if not self._list_selected(namespace, selector):
                problems.append((plan.service, "it selects the Pods of no Deployment"))
        return problems

    def _apply_limits(self) -> None:
        """Let the oldest have ports. This goes through all plans, but only while a limit is exceeded."""
        counts, admitted = Counter[str](), list[_Claim]()
        for claim in sorted(claim for claim, _ in self._wanted.values()):
            counts[claim.key[0]] += 1
            if counts[claim.key[0]] <= MAX_PLANS and len(admitted) < 5 * MAX_PLANS:
                admitted.append(claim)
            else:
                self._release_port(claim.key)
        for claim in admitted:
            if claim.key not in self._ports:
                self._assign_port(claim)
        self._may_exceed_limits = len(admitted) < len(self._wanted)

    def _assign_port(self, claim: _Claim) -> None:
        """Take the first port that no older claim has. A younger one that had it moves on in the same way."""
        position, moving = zlib.crc32(claim.uid.encode()), claim
        while True:
            holder = self._claims.get(port := PORTS[position % len(PORTS)])
            if holder is None or moving < holder:
                self._claims[port], self._ports[moving.key] = moving, port
                self._changed.add(moving.key)
                if holder is None:
                    return
                moving = holder
            position += 1

    def _release_port(self, key: Key) -> None:
        """Free a Deployment's port, if it has one, for the claims at the following ports that had to pass it."""
        if (port := self._ports.pop(key, None)) is None:
            return
        self._changed.add(key)
        del self._claims[port]
        position, following = PORTS.index(port), list[_Claim]()
        while claim := self._claims.pop(PORTS[(position + 1 + len(following)) % len(PORTS)], None):
            following.append(claim)
        for claim in following:
            self._assign_port(claim)
