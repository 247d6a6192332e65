"""Translates the parts that transparent proxies share, once for all Envoys that need them in the same form."""

from collections.abc import Collection, Mapping
from itertools import chain
from typing import NamedTuple
from weakref import WeakKeyDictionary

from msgspec import Struct
from msgspec.structs import replace

from mesh.envoy import first_calls
from mesh.envoy.bootstrap.config import Address
from mesh.envoy.delta.callees import Dialed
from mesh.envoy.extensions import istio_metrics
from mesh.envoy.extensions.apply import select_for_calls
from mesh.envoy.gates import translate_gate
from mesh.envoy.resource import (
    CLUSTER,
    ENDPOINTS,
    FILTER,
    LISTENER,
    ORDER,
    ROUTES,
    SECRET,
    Layers,
    Resource,
    Resources,
    SharedResources,
)
from mesh.envoy.tls import SYSTEM_ROOTS
from mesh.envoy.translate import list_pod_tables, translate_endpoints, translate_snapshot
from mesh.envoy.versions import wants_first_calls
from mesh.requests import Part
from mesh.snapshot.calls.shared_parts import Outline, TransparentSnapshot, intern
from mesh.snapshot.parts import Endpoint, Extension, Leaf, Snapshot, Telemetry, TrustBundle
from mesh.snapshot.revocations import Revocations, list_revocations
from model.budget import charge


class Form(Part, frozen=True):
    """All that the translation of shared parts depends on besides them; see `translate_snapshot`."""

    extensions: tuple[Extension, ...]
    telemetry: Telemetry
    envoy_version: str
    admin: Address | None
    counts_traffic: bool
    is_single: bool
    """False for an Envoy with several proxies. Those cannot all have the ports for DNS, and count separately."""
    revocations: Revocations


class SharedTranslation(NamedTuple):
    """The resources for an outline, which `parts` has, with the endpoints that were translated last."""

    parts: Snapshot
    resources: Resources
    problems: tuple[str, ...]
    by_cluster: Mapping[str, tuple[str, ...]]
    """The problems with the endpoints of each cluster, and under "" all others."""


class _Loader:
    """Translates the parts of a `Division` with some endpoints, each when the first Envoy needs it."""

    def __init__(self, snapshot: TransparentSnapshot, form: Form) -> None:
        self.division, self.endpoints = first_calls.divide(snapshot.calls.outline), snapshot.calls.endpoints
        self._kind, self._form = snapshot.kind, form
        self._callees: dict[str, SharedTranslation] = {}
        base = self._translate(self.division.base)
        self.base = base._replace(resources={**base.resources, FILTER: self.division.list_tables(self.endpoints)})

    def load(self, key: str) -> SharedTranslation:
        """Return the resources of a callee, without its gate."""
        if (translation := self._callees.get(key)) is None:
            translation = self._callees[key] = self._translate(self.division.find_callee(key))
        return translation

    def _translate(self, outline: Outline) -> SharedTranslation:
        endpoints = {name: self.endpoints[name] for name in outline.clusters if name in self.endpoints}
        earlier = _TRANSLATIONS.get(outline, {}).get(self._form)
        if earlier is not None and earlier.parts.endpoints == endpoints:
            return earlier
        return _translate_calls(self._kind, outline, endpoints, self._form)


class Loaded(Struct, frozen=True, gc=False):
    """What an Envoy has beyond the base, if it loads services when they are first dialed."""

    loader: _Loader | None = None
    """Keeps the translations alive."""
    mentioned: frozenset[str] = frozenset()
    """The result of `list_mentioned_clusters`."""
    preloaded: tuple[str, ...] = ()
    """The keys of the callees that it gets unasked."""
    gates: tuple[str, ...] = ()
    callees: tuple[SharedTranslation, ...] = ()


class Combined(Struct, frozen=True, gc=False):
    """All resources of a proxy, and the shared ones among them."""

    resources: Resources
    shared: SharedTranslation
    form: Form
    loaded: Loaded
    problems: tuple[str, ...]


_TRANSLATIONS = WeakKeyDictionary[Outline, dict[Form, SharedTranslation]]()
_LOADERS = WeakKeyDictionary[Outline, dict[Form, _Loader]]()
_NOTHING_LOADED = Loaded()


def describe_form(
    snapshot: Snapshot, envoy_version: str, admin: Address | None, counts_traffic: bool, is_single: bool
) -> Form:
    """Return the form in which an Envoy needs the shared parts of a snapshot."""
    telemetry = snapshot.telemetry
    if is_single and telemetry.workload is not None:
        telemetry = replace(telemetry, workload=istio_metrics.hide_workload(telemetry.workload))
    extensions, revocations = select_for_calls(snapshot.extensions), list_revocations(snapshot.trust)
    return intern(Form(extensions, telemetry, envoy_version, admin, counts_traffic, is_single, revocations))


def add_calls(
    own: Resources, snapshot: TransparentSnapshot, form: Form, dialed: Dialed, earlier: Combined | None
) -> Combined:
    """Add the shared parts of a snapshot to its own resources, which hide those of the same name.

    `earlier` is a result for the same own resources and form. Its objects stay where nothing has changed.
    """
    calls, earlier_loaded = snapshot.calls, earlier.loaded if earlier is not None else _NOTHING_LOADED
    if calls.outline.listeners and form.is_single and first_calls.is_used(form.envoy_version):
        loader = _find_loader(snapshot, form)
        shared, loaded = loader.base, _load_callees(loader, snapshot, dialed, earlier_loaded)
        problems = tuple(chain(shared.problems, *(callee.problems for callee in loaded.callees)))
    else:
        shared, loaded = _translate_calls(snapshot.kind, calls.outline, calls.endpoints, form), _NOTHING_LOADED
        is_denied = bool(calls.outline.listeners) and wants_first_calls(form.envoy_version)
        problems = (*shared.problems, first_calls.UNSUPPORTED) if is_denied else shared.problems
    resources = dict(earlier.resources) if earlier is not None else {}
    changed_kinds = _list_changed_kinds(earlier_loaded, loaded)
    for kind, items in shared.resources.items():
        if earlier is None or items is not earlier.shared.resources[kind] or kind in changed_kinds:
            mine = _add_loaded(kind, own[kind], loaded)
            if kind == FILTER and form.is_single and snapshot.telemetry.workload is not None:
                labels = istio_metrics.workload_filter(snapshot.telemetry.workload)
                mine = {**mine, labels.name: labels}
            resources[kind] = Layers(mine, items) if type(items) is SharedResources else {**items, **mine}
    return Combined(resources, shared, form, loaded, problems)


def _find_loader(snapshot: TransparentSnapshot, form: Form) -> _Loader:
    by_form = _LOADERS.setdefault(snapshot.calls.outline, {})
    if (loader := by_form.get(form)) is None or loader.endpoints is not snapshot.calls.endpoints:
        loader = by_form[form] = _Loader(snapshot, form)
    return loader


def _load_callees(loader: _Loader, snapshot: Snapshot, dialed: Dialed, earlier: Loaded) -> Loaded:
    """A key that is unknown gets no gate: its connections wait, since this agent may be behind the one before."""
    division = loader.division
    mentioned = first_calls.list_mentioned_clusters(snapshot) if earlier.loader is None else earlier.mentioned
    preloaded = (*division.declared, *division.list_keys(mentioned)) if mentioned else division.declared
    keys, gates = (division.select_known((*items, *preloaded)) for items in (dialed.loaded, dialed.gates))
    return Loaded(loader, mentioned, preloaded, gates, tuple(map(loader.load, keys)))


def _list_changed_kinds(earlier: Loaded, later: Loaded) -> Collection[str]:
    """Return the kinds of resources in which the callees may differ."""
    if earlier.gates != later.gates or len(earlier.callees) != len(later.callees):
        return ORDER
    pairs = ((old, new) for old, new in zip(earlier.callees, later.callees, strict=True) if old is not new)
    return {kind for old, new in pairs for kind in ORDER if old.resources[kind] is not new.resources[kind]}


def _add_loaded(kind: str, own: Mapping[str, Resource], loaded: Loaded) -> Mapping[str, Resource]:
    if not (loaded.callees or loaded.gates):
        return own
    charge(len(loaded.callees) + 10 * len(loaded.gates))
    resources: dict[str, Resource] = {}
    for callee in loaded.callees:
        resources.update(callee.resources[kind])
    if kind == CLUSTER:
        resources.update((gate.name, gate) for gate in map(translate_gate, loaded.gates))
    resources.update(own)
    return resources


def _translate_calls(
    kind: str, outline: Outline, endpoints: dict[str, tuple[Endpoint, ...]], form: Form
) -> SharedTranslation:
    if (by_form := _TRANSLATIONS.get(outline)) is None:
        by_form = _TRANSLATIONS[outline] = {}
    if (translation := by_form.get(form)) is None:
        translation = by_form[form] = _translate_outline(kind, outline, form)
    if translation.parts.endpoints is not endpoints:
        translation = by_form[form] = _update_endpoints(translation, outline, endpoints, form)
    return translation


def _translate_outline(kind: str, outline: Outline, form: Form) -> SharedTranslation:
    charge(50 * len(outline.clusters))
    problems = list[str]()
    counts = {"": 0, **dict(form.revocations)}
    trust = tuple(TrustBundle("", (), peer, revocations=count) for peer, count in counts.items())
    parts = Snapshot(
        *("", kind, "", "", "", Leaf("", "", 0), trust),
        listeners=outline.listeners,
        routes=tuple(outline.routes.values()),
        clusters=tuple(outline.clusters.values()),
        name_servers=outline.name_servers if form.is_single else (),
        extensions=form.extensions,
        telemetry=form.telemetry,
    )
    found = translate_snapshot(parts, problems.append, form.envoy_version, (), form.admin, form.counts_traffic)
    resources = {
        CLUSTER: SharedResources(found[CLUSTER]),
        ENDPOINTS: SharedResources(),
        SECRET: {name: item for name, item in found[SECRET].items() if name == SYSTEM_ROOTS},
        LISTENER: found[LISTENER],
        FILTER: list_pod_tables(parts),
        ROUTES: SharedResources(found[ROUTES]),
    }
    return SharedTranslation(parts, resources, tuple(problems), {"": tuple(problems)})


def _update_endpoints(
    earlier: SharedTranslation, outline: Outline, endpoints: dict[str, tuple[Endpoint, ...]], form: Form
) -> SharedTranslation:
    """Translate the endpoints that have changed."""
    charge(len(endpoints) / 10)
    known, parts = earlier.parts.endpoints, replace(earlier.parts, endpoints=endpoints)
    changed = [name for name, items in endpoints.items() if known.get(name) is not items]
    clusters = (outline.clusters[name] for name in changed if name in earlier.resources[CLUSTER])
    assignments, problems = SharedResources(earlier.resources[ENDPOINTS]), dict(earlier.by_cluster)
    for name in known.keys() - endpoints.keys():
        assignments.pop(name, None)
    has_pods = False
    for cluster in clusters:
        if cluster.discovery != "endpoints":
            has_pods = True
            continue
        found = list[str]()
        assignments[cluster.name] = translate_endpoints(parts, cluster, found.append, form.envoy_version, form.admin)
        problems[cluster.name] = tuple(found)
    resources = {**earlier.resources, ENDPOINTS: assignments, **({FILTER: list_pod_tables(parts)} if has_pods else {})}
    problems = {name: items for name, items in problems.items() if items}
    return SharedTranslation(parts, resources, tuple(chain.from_iterable(problems.values())), problems)
