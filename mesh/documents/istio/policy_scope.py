"""The proxies that one of Istio's documents applies to, by its selector or its targets."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.added_labels import list_matches
from mesh.documents.names import GATEWAY_CLASS_LABEL, GATEWAY_LABEL, INGRESS_LABELS, ISTIO_ROOT, SelectedWorkloads
from mesh.documents.policies.callers import list_ingress_gateways
from mesh.documents.policies.scope import PolicyTargets, join_targets, select_labels, select_services
from mesh.intentions import WILDCARD

_GATEWAY_LABELS = {"Gateway": GATEWAY_LABEL, "GatewayClass": GATEWAY_CLASS_LABEL}
_WAYPOINT_CLASS = "istio-waypoint"


class Target(NamedTuple):
    """One of `targetRefs`."""

    field: str
    kind: str
    name: str


class TargetSelector(NamedTuple):
    """What a document applies to, as it is written; without labels and targets, its whole namespace."""

    labels: Mapping[str, str] = {}
    targets: Sequence[Target] = ()

    @property
    def selects(self) -> bool:
        """Whether it is for less than a namespace."""
        return bool(self.labels or self.targets)


def parse_selector(spec: Fields) -> TargetSelector:
    """Read a document's selector or targets. Raises DocumentRefused."""
    targets = [*spec.objects("targetRefs"), *([target] if (target := spec.object("targetRef")) is not None else [])]
    if targets:
        spec.report_unsupported("has no effect together with a target", "selector")
        return TargetSelector(targets=list(map(_parse_target, targets)))
    selector = spec.object("selector")
    labels = selector.mapping("matchLabels") if selector is not None else {}
    if selector is not None and selector.names():
        raise selector.refuse(selector.names()[0], "has no counterpart")
    return TargetSelector(labels)


def _parse_target(target: Fields) -> Target:
    document, kind, name = target.document, target.string("kind"), target.required("name")
    target.ignore("group")
    if target.string("namespace", document.reference.namespace) != document.reference.namespace:
        document.note(target.path_of("namespace"), "has no counterpart: a target is in the document's own namespace")
    if WILDCARD in name:
        document.reject(target.path_of("name"), "must not be a pattern")
    if kind not in ("Service", "ServiceEntry", *_GATEWAY_LABELS):
        raise target.refuse("kind", "must be Service, ServiceEntry, Gateway or GatewayClass")
    return Target(target.path, kind, name)


def resolve_selector(
    document: Document,
    draft: Draft,
    selector: TargetSelector,
    reaches_others: bool = True,
    only_restricts: bool = False,
) -> PolicyTargets:
    """Return the proxies that a document applies to. Raises DocumentRefused.

    With `reaches_others`, labels in Istio's root namespace match the Pods of all namespaces.
    `only_restricts`: whether the document allows no call that would be refused without it.
    """
    labels, targets = selector
    if targets:
        selections = [_resolve_target(document, draft, target) for target in targets]
        services = list(dict.fromkeys(name for selection in selections for name in selection.services))
        gateways = list(dict.fromkeys(name for selection in selections for name in selection.gateways))
        if not services and not gateways:
            document.note(targets[0].field, "has no effect: it matches nothing of this namespace in the mesh")
        return select_services(services)._replace(gateways=gateways)
    if labels and labels.items() <= INGRESS_LABELS and not draft.names.in_kubernetes:
        return PolicyTargets(gateways=list_ingress_gateways(draft))
    everywhere = document.reference.namespace == ISTIO_ROOT and (reaches_others or not labels)
    matches = list_matches(document, "spec.selector.matchLabels", labels, only_restricts)
    scope = join_targets([select_labels(document, *match, everywhere) for match in matches])
    defined = draft.definitions.gateway_selectors.items() if labels and not draft.names.in_kubernetes else ()
    if gateways := [name for name, theirs in defined if all(theirs.get(key) == labels[key] for key in labels)]:
        return scope._replace(gateways=gateways)
    if labels and draft.names.in_kubernetes and not scope.services and not scope.gateways:
        document.note("spec.selector.matchLabels", "has no effect: no Pod in the mesh has all of these labels")
    return scope


def _resolve_target(document: Document, draft: Draft, target: Target) -> SelectedWorkloads:
    names, namespace, (field, kind, name) = draft.names, document.reference.namespace, target
    if kind == "Service":
        return names.targeted(namespace, name)
    if kind == "ServiceEntry":
        if names.is_applied():
            document.note(field, "applies only at terminating gateways: sidecars call such hosts themselves")
        return SelectedWorkloads(draft.external_services.get((namespace, name), ()))
    if names.is_applied():
        is_everywhere = kind == "GatewayClass" and namespace == ISTIO_ROOT
        selection = names.selection(namespace, {_GATEWAY_LABELS[kind]: name}, is_everywhere)
        waypoint = name if kind == "Gateway" else WILDCARD if name == _WAYPOINT_CLASS else ""
        users = names.waypoint_users(namespace, waypoint, is_everywhere) if waypoint else ()
        return SelectedWorkloads(users, selection.gateways if selection is not None else ())
    if kind == "GatewayClass":
        raise document.refuse(f"{field}.kind", "GatewayClass has an effect in Kubernetes only")
    return SelectedWorkloads((), [names.entry(kind, namespace, name)])
