"""Translates the parts that transparent proxies share, once for all Envoys that need them in the same form."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from mesh.envoy.bootstrap.config import Address
from mesh.envoy.extensions.apply import may_change_calls
from mesh.envoy.resource import CLUSTER, ENDPOINTS, FILTER, LISTENER, ROUTES, SECRET, Layers, Resources, SharedResources
from mesh.envoy.tls import SYSTEM_ROOTS
from mesh.envoy.translate import list_pod_tables, translate_endpoints, translate_snapshot
from mesh.snapshot.calls.shared_parts import Outline, TransparentSnapshot
from mesh.snapshot.parts import Endpoint, Extension, Leaf, Snapshot, Telemetry, TrustBundle
from model.budget import charge


class Form(NamedTuple):
    """All that the translation of shared parts depends on besides them; see `translate_snapshot`."""

    extensions: tuple[Extension, ...]
    telemetry: Telemetry
    envoy_version: str
    admin: Address | None
    counts_traffic: bool
    answers_dns: bool
    """False for an Envoy with several proxies, which would all have the same ports for that."""

    @classmethod
    def of(
        cls, snapshot: Snapshot, envoy_version: str, admin: Address | None, counts_traffic: bool, answers_dns: bool
    ) -> "Form":
        """Return the form for a proxy."""
        extensions = tuple(filter(may_change_calls, snapshot.extensions))
        return cls(extensions, snapshot.telemetry, envoy_version, admin, counts_traffic, answers_dns)


class SharedTranslation(NamedTuple):
    """The resources for an outline, which `parts` has, with the endpoints that were translated last."""

    parts: Snapshot
    resources: Resources
    problems: tuple[str, ...]
    endpoint_problems: Mapping[str, tuple[str, ...]] = {}
    """By cluster."""

    def list_problems(self) -> Iterator[str]:
        """Yield what is left out, and why."""
        yield from self.problems
        for problems in self.endpoint_problems.values():
            yield from problems


_TRANSLATIONS = WeakKeyDictionary[Outline, dict[Form, SharedTranslation]]()


def translate_calls(snapshot: TransparentSnapshot, form: Form) -> SharedTranslation:
    """Return the resources for the shared parts of a snapshot."""
    outline, endpoints = snapshot.calls.outline, snapshot.calls.endpoints
    if (by_form := _TRANSLATIONS.get(outline)) is None:
        by_form = _TRANSLATIONS[outline] = {}
    if (translation := by_form.get(form)) is None:
        translation = by_form[form] = _translate_outline(snapshot.kind, outline, form)
    if translation.parts.endpoints is not endpoints:
        translation = by_form[form] = _update_endpoints(translation, outline, endpoints, form)
    return translation


def combine(own: Resources, shared: Resources) -> Resources:
    """Return all resources of a proxy. Its own hide shared ones of the same name."""
    return {
        kind: Layers(own[kind], items) if isinstance(items, SharedResources) else {**items, **own[kind]}
        for kind, items in shared.items()
    }


def _translate_outline(kind: str, outline: Outline, form: Form) -> SharedTranslation:
    charge(50 * len(outline.clusters))
    problems = list[str]()
    parts = Snapshot(
        *("", kind, "", "", "", Leaf("", "", 0), (TrustBundle("", ()),)),
        listeners=outline.listeners,
        routes=tuple(outline.routes.values()),
        clusters=tuple(outline.clusters.values()),
        name_servers=outline.name_servers if form.answers_dns else (),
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
    return SharedTranslation(parts, resources, tuple(problems))


def _update_endpoints(
    earlier: SharedTranslation, outline: Outline, endpoints: dict[str, tuple[Endpoint, ...]], form: Form
) -> SharedTranslation:
    """Translate the endpoints that have changed."""
    charge(len(endpoints) / 10)
    known, parts = earlier.parts.endpoints, replace(earlier.parts, endpoints=endpoints)
    changed = [name for name, items in endpoints.items() if known.get(name) is not items]
    clusters = (outline.clusters[name] for name in changed if name in earlier.resources[CLUSTER])
    assignments, problems = SharedResources(earlier.resources[ENDPOINTS]), dict(earlier.endpoint_problems)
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
    return SharedTranslation(parts, resources, earlier.problems, {name: x for name, x in problems.items() if x})
