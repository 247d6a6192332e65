"""Translates the parts that transparent proxies share, once for all Envoys that need them in the same form."""

from collections.abc import Mapping
from itertools import chain
from typing import NamedTuple
from weakref import WeakKeyDictionary

from msgspec import Struct
from msgspec.structs import replace

from mesh.envoy.bootstrap.config import Address
from mesh.envoy.extensions import istio_metrics
from mesh.envoy.extensions.apply import select_for_calls
from mesh.envoy.resource import CLUSTER, ENDPOINTS, FILTER, LISTENER, ROUTES, SECRET, Layers, Resources, SharedResources
from mesh.envoy.tls import SYSTEM_ROOTS
from mesh.envoy.translate import list_pod_tables, translate_endpoints, translate_snapshot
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


class Combined(Struct, frozen=True, gc=False):
    """All resources of a proxy, and the shared ones among them."""

    resources: Resources
    shared: SharedTranslation
    form: Form


_TRANSLATIONS = WeakKeyDictionary[Outline, dict[Form, SharedTranslation]]()


def add_calls(
    own: Resources,
    snapshot: TransparentSnapshot,
    earlier: Combined | None,
    envoy_version: str,
    admin: Address | None,
    counts_traffic: bool,
    is_single: bool,
) -> Combined:
    """Add the shared parts of a snapshot to its own resources, which hide those of the same name.

    `earlier` is a result for the same arguments but other shared parts. Its objects stay where nothing has changed.
    """
    telemetry = snapshot.telemetry
    workload = telemetry.workload if is_single else None
    if earlier is not None:
        form, resources = earlier.form, dict(earlier.resources)
    else:
        if workload is not None:
            telemetry = replace(telemetry, workload=istio_metrics.hide_workload(workload))
        extensions = select_for_calls(snapshot.extensions)
        revocations = list_revocations(snapshot.trust)
        form = intern(Form(extensions, telemetry, envoy_version, admin, counts_traffic, is_single, revocations))
        resources = {}
    shared = _translate_calls(snapshot, form)
    for kind, items in shared.resources.items():
        if earlier is None or items is not earlier.shared.resources[kind]:
            mine = own[kind]
            if kind == FILTER and workload is not None:
                labels = istio_metrics.workload_filter(workload)
                mine = {**mine, labels.name: labels}
            resources[kind] = Layers(mine, items) if type(items) is SharedResources else {**items, **mine}
    return Combined(resources, shared, form)


def _translate_calls(snapshot: TransparentSnapshot, form: Form) -> SharedTranslation:
    outline, endpoints = snapshot.calls.outline, snapshot.calls.endpoints
    if (by_form := _TRANSLATIONS.get(outline)) is None:
        by_form = _TRANSLATIONS[outline] = {}
    if (translation := by_form.get(form)) is None:
        translation = by_form[form] = _translate_outline(snapshot.kind, outline, form)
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
