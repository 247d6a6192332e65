"""Evaluates many policies for many services, in time that grows with their sum.

A policy is found by the labels or a name that it requires, and evaluated once for each caller. Instances that no
selector distinguishes share one result.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from mesh.intentions import IntentionLike
from mesh.policies.authorization import Policy
from mesh.policies.calls import CallFacts
from mesh.policies.conditions import IDENTITY_KEYS, PORT
from mesh.policies.decision import Evaluator, is_identity
from mesh.policies.formulas import Term, find_necessary
from mesh.policies.identities import name_patterns
from mesh.policies.rules import compile_policies, named_ports, port_numbers
from mesh.policies.selection import (
    ANY_POD,
    PERMISSIVE,
    Workload,
    allows_by_default,
    select,
    selects,
    workload_of,
)
from mesh.policies.summaries import ANY_PROVIDER, simplify_policies, summarize
from mesh.services.labels import KUBERNETES_NAMESPACE, metadata_key, shadow_key
from model.budget import charge
from model.namespaces import ANY_NAMESPACE, Stored, spelled
from model.structs.catalog import NodeService
from model.structs.workload_policy import PolicyCondition
from model.structs.workload_policy import WorkloadPolicyConfigEntry as Entry

_Key = frozenset[tuple[str, str]] | str | None


def admits_plain_callers(entry: Entry) -> bool:
    """Return whether a policy makes some port permissive."""
    tls = entry.mutual_tls
    return tls is not None and PERMISSIVE in (tls.mode, *(tls.ports or {}).values())


def invited_namespaces(entry: Entry) -> set[str]:
    """Return the `caller_keys` of which a caller must have one for a policy to open something to it."""
    if entry.default_action == "allow" or admits_plain_callers(entry):
        return {ANY_NAMESPACE}
    keys, evaluator = set(), Evaluator(ANY_PROVIDER, True, Term)
    for policy in (item for item in compile_policies([entry], {}) if item.action == "allow" and not item.dry_run):
        is_match = evaluator.matches_policy(msgspec.structs.replace(policy, ports=None))
        if (atoms := find_necessary(is_match, is_identity)) is None:
            return {ANY_NAMESPACE}
        for item in filter(None, (name_patterns(atom.attribute, value) for atom in atoms for value in atom.values)):
            keys.add(ANY_NAMESPACE if "[^/]" in item.namespace else item.namespace)
    return keys


def caller_keys(call: CallFacts) -> set[str]:
    """Return the keys of a caller's namespaces; see `invited_namespaces`."""
    assert call.source is not None
    namespaces = spelled(call.source.namespace), (call.account or "").partition("/")[0]
    return {ANY_NAMESPACE, *map(re.escape, filter(None, namespaces))}


class _Group:
    """The policies that may select instances in one namespace, from one Kubernetes namespace or from none."""

    def __init__(self, entries: Iterable[Entry], bare: Workload) -> None:
        self.common: list[Entry] = []
        """Those that select all of the instances."""
        self.by_key: dict[_Key, list[Entry]] = {}
        """The others by their labels, by the names in them, or else under None."""
        self.labels: set[str] = set()
        self._label_sets: set[frozenset[str]] = set()
        self.has_names = self.has_ports = False
        for entry in entries:
            self._add(entry, bare)
        keys = tuple(map(metadata_key, self.labels))
        self.meta_keys = (*keys, *map(shadow_key, keys))
        self.common = select(self.common, bare)
        first_default = next((entry for entry in self.common if entry.default_action), None)
        self.ranked = [entry for entry in self.common if entry is first_default or _is_fallback(entry)]
        """Those of `common` whose effect depends on their rank."""

    def _add(self, entry: Entry, bare: Workload) -> None:
        selector, ports = entry.selector, (entry.authorization and entry.authorization.ports) or ()
        names = [*(selector.services or ()), *(host.partition("/")[2] for host in selector.hosts or ())]
        self.has_ports = self.has_ports or depends_on_ports(entry)
        self.has_names = self.has_names or bool(names)
        self.labels.update(selector.labels or (), (item.key for item in selector.expressions or ()))
        keys: list[_Key] = [name.lower() for name in names if name != "*"]
        is_for_all_hosts = "*" in names and not bare.kubernetes_namespace
        if selector.labels and not is_for_all_hosts:
            keys.append(frozenset(selector.labels.items()))
            self._label_sets.add(frozenset(selector.labels))
        elif selector.expressions or is_for_all_hosts or not all(map(str.isdigit, ports)):
            keys.append(None)
        elif selects(entry, bare):
            self.common.append(entry)
            return
        for key in keys:
            self.by_key.setdefault(key, []).append(entry)

    def find_specific(self, workload: Workload) -> Iterable[Entry]:
        labelled = (frozenset((name, workload.label(name) or "") for name in names) for names in self._label_sets)
        keys = (None, workload.name.lower(), *labelled)
        return {id(entry): entry for key in keys for entry in self.by_key.get(key, ())}.values()


def _is_fallback(entry: Entry) -> bool:
    return entry.authorization is not None and entry.authorization.is_fallback


def _conditions(entry: Entry) -> Iterator[PolicyCondition]:
    rules = (entry.authorization and entry.authorization.rules) or ()
    holders: Iterator[Any] = (
        item for rule in rules for item in (rule, *(rule.sources or ()), *(rule.operations or ()))
    )
    return (condition for holder in holders for condition in holder.conditions or ())


def depends_on_ports(entry: Entry) -> bool:
    """Return whether a policy's decisions may differ between ports."""
    has_ports = bool(entry.authorization and entry.authorization.ports)
    return has_ports or any(condition.key == PORT for condition in _conditions(entry))


def selected_keys(entry: Entry) -> set[str]:
    """Return the metadata keys of the labels that a policy selects on."""
    labels = (*(entry.selector.labels or ()), *(item.key for item in entry.selector.expressions or ()))
    return {key for own in map(metadata_key, labels) for key in (own, shadow_key(own))}


def named_identities(entry: Entry) -> set[tuple[str, str]]:
    """Return the attributes and values by which a policy tells callers apart."""
    conditions = (item for item in _conditions(entry) if item.key in IDENTITY_KEYS)
    return {(item.key, value) for item in conditions for value in (*(item.values or ()), *(item.not_values or ()))}


class PolicyIndex:
    """Some policies, and their results so far."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self._entries: dict[tuple[str, str], list[Entry]] = {}
        """By the namespace and the Kubernetes namespace that they select; "*" for all."""
        for entry in {id(entry): entry for entry in entries}.values():
            selector = entry.selector
            namespace = ANY_NAMESPACE if selector.all_namespaces else entry.namespace
            places = {selector.kubernetes_namespace or ANY_POD, *([""] if selector.hosts else [])}
            for place in places:
                self._entries.setdefault((namespace, place), []).append(entry)
        charge(5 * sum(map(len, self._entries.values())))
        self._groups: dict[tuple[str, str], _Group] = {}
        self._policies: dict[object, tuple[Policy, ...]] = {}
        self._results: dict[object, tuple[Policy, ...]] = {}
        self._verdicts: dict[object, bool | None] = {}

    def decide(
        self, call: CallFacts, instance: NodeService, intention: IntentionLike | None, default_allow: bool
    ) -> bool | None:
        """Return whether a caller's calls to all ports of an instance are allowed, or None if some are.

        `intention` is the first that matches them, if any.
        """
        if (workload := workload_of(instance)) is None:
            return default_allow
        group = self._group(workload.namespace, workload.kubernetes_namespace)
        names = named_ports(instance) if group.has_ports else {}
        ports = port_numbers(instance) if group.has_ports else (0,)
        labels = tuple(map(workload.label, group.labels))
        key = (call[:3], id(group), id(intention), labels, group.has_names and workload.name, ports, *names.items())
        charge(2 + len(labels))
        if key not in self._verdicts:
            specific = select(group.find_specific(workload), workload)
            charge(60 * (1 + len(specific)) * len(ports))
            ranked = select((*specific, *group.ranked), workload)
            outcomes = set()
            for port in ports:
                own = (item for entry in ranked for item in self._simplify(call, entry, port, names))
                policies = tuple(dict.fromkeys((*self._simplify_common(call, group, port), *own)))
                outcomes.add(summarize(intention, allows_by_default(ranked, default_allow), policies))
            self._verdicts[key] = outcomes.pop() if len(outcomes) == 1 else None
        return self._verdicts[key]

    def select(self, workload: Workload) -> list[Entry]:
        """Return the policies that select a workload, the most specific first."""
        group = self._group(workload.namespace, workload.kubernetes_namespace)
        charge(2 + 3 * len(group.common))
        return select((*group.find_specific(workload), *group.common), workload)

    def find_distinct(self, instances: Sequence[NodeService]) -> Iterable[NodeService]:
        """Return one of each set of a service's instances that no policy can tell apart."""
        first = instances[0]
        place = first.meta.get(KUBERNETES_NAMESPACE, "") if first.meta else ""
        group = self._group(first.namespace, place)
        distinct: dict[object, NodeService] = {}
        for item in instances:
            meta = item.meta or {}
            if meta.get(KUBERNETES_NAMESPACE, "") != place:
                return instances
            ports = (port_numbers(item), *named_ports(item).items()) if group.has_ports else ()
            distinct[tuple([meta.get(key) for key in group.meta_keys]), ports] = item
        return distinct.values()

    def _group(self, namespace: Stored, place: str) -> _Group:
        if (group := self._groups.get((namespace, place))) is None:
            keys = {(outer, inner) for outer in (namespace, ANY_NAMESPACE) for inner in (place, ANY_POD)}
            entries = {id(entry): entry for key in keys for entry in self._entries.get(key, ())}
            charge(15 * (1 + len(entries)))
            bare = Workload("", namespace, {KUBERNETES_NAMESPACE: place} if place else {})
            group = self._groups[namespace, place] = _Group(entries.values(), bare)
        return group

    def _compile(self, entry: Entry, names: dict[str, int]) -> tuple[Policy, ...]:
        key = id(entry), _numbers_of(entry, names)
        if key not in self._policies:
            self._policies[key] = compile_policies([entry], names)
        return self._policies[key]

    def _simplify(self, call: CallFacts, entry: Entry, port: int, names: dict[str, int]) -> tuple[Policy, ...]:
        key = call[:3], id(entry), port, _numbers_of(entry, names)
        if key not in self._results:
            self._results[key] = tuple(simplify_policies(self._compile(entry, names), call.evaluate, port))
        return self._results[key]

    def _simplify_common(self, call: CallFacts, group: _Group, port: int) -> tuple[Policy, ...]:
        """Few simplified policies differ, so the result has a constant size. It lacks the fallbacks."""
        key = call[:3], id(group), port
        if key not in self._results:
            charge(2 * len(group.common))
            policies = (item for entry in group.common for item in self._simplify(call, entry, port, {}))
            self._results[key] = tuple(dict.fromkeys(item for item in policies if not item.is_fallback))
        return self._results[key]


def _numbers_of(entry: Entry, names: dict[str, int]) -> tuple[int | None, ...]:
    return tuple(names.get(port.lower()) for port in (entry.authorization and entry.authorization.ports) or ())
