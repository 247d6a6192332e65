"""The proxies that one of Istio's documents applies to, by its selector or its targets."""

from mesh.documents.access import WILDCARD
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.names import GATEWAY_CLASS_LABEL, GATEWAY_LABEL, INGRESS_LABELS, ISTIO_ROOT, SelectedWorkloads
from mesh.documents.policies.callers import list_ingress_gateways
from mesh.documents.policies.scope import PolicyTargets, select_labels, select_services

_GATEWAY_LABELS = {"Gateway": GATEWAY_LABEL, "GatewayClass": GATEWAY_CLASS_LABEL}
_WAYPOINT_CLASS = "istio-waypoint"


def read_scope(document: Document, draft: Draft, spec: Fields, reaches_others: bool = True) -> PolicyTargets:
    """Read a document's selector or targets. Raises DocumentRefused.

    With `reaches_others`, a selector in Istio's root namespace matches the Pods of all namespaces.
    """
    targets = [*spec.objects("targetRefs"), *([target] if (target := spec.object("targetRef")) is not None else [])]
    if targets:
        spec.report_unsupported("has no effect together with a target", "selector")
        selections = [_read_target(document, draft, target) for target in targets]
        services = list(dict.fromkeys(name for selection in selections for name in selection.services))
        gateways = list(dict.fromkeys(name for selection in selections for name in selection.gateways))
        if not services and not gateways:
            document.note(targets[0].path, "has no effect: it matches nothing of this namespace in the mesh")
        scope = select_services(document, services)
        return scope._replace(gateways=gateways, is_exact=scope.is_exact and not gateways)
    selector = spec.object("selector")
    labels = selector.mapping("matchLabels") if selector is not None else {}
    if selector is not None and selector.names():
        raise selector.refuse(selector.names()[0], "has no counterpart")
    if labels and labels.items() <= INGRESS_LABELS and not draft.names.in_kubernetes:
        return PolicyTargets(gateways=list_ingress_gateways(draft))
    is_root = document.reference.namespace == ISTIO_ROOT
    scope = select_labels(document, labels, everywhere=is_root and (reaches_others or not labels))
    defined = draft.definitions.gateway_selectors.items() if labels and not draft.names.in_kubernetes else ()
    if gateways := [name for name, selector in defined if all(selector.get(key) == labels[key] for key in labels)]:
        return scope._replace(gateways=gateways, is_exact=False)
    if labels and draft.names.in_kubernetes and not scope.services and not scope.gateways:
        document.note("spec.selector.matchLabels", "has no effect: no Pod in the mesh has all of these labels")
    return scope


def _read_target(document: Document, draft: Draft, target: Fields) -> SelectedWorkloads:
    namespace, kind, name = document.reference.namespace, target.string("kind"), target.required("name")
    target.ignore("group")
    if target.string("namespace", namespace) != namespace:
        document.note(target.path_of("namespace"), "has no counterpart: a target is in the document's own namespace")
    if WILDCARD in name and draft.names.is_applied():
        raise target.refuse("name", "must not be a pattern")
    if kind == "Service":
        return draft.names.targeted(namespace, name)
    if kind == "ServiceEntry":
        if draft.names.is_applied():
            document.note(target.path, "applies only at terminating gateways: sidecars call such hosts themselves")
        return SelectedWorkloads(draft.external_services.get((namespace, name), ()))
    if kind not in _GATEWAY_LABELS:
        raise target.refuse("kind", "must be Service, ServiceEntry, Gateway or GatewayClass")
    if draft.names.is_applied():
        is_everywhere = kind == "GatewayClass" and namespace == ISTIO_ROOT
        selection = draft.names.selection(namespace, {_GATEWAY_LABELS[kind]: name}, is_everywhere) or SelectedWorkloads(
            ()
        )
        waypoint = name if kind == "Gateway" else WILDCARD if name == _WAYPOINT_CLASS else ""
        users = draft.names.waypoint_users(namespace, waypoint, is_everywhere) if waypoint else ()
        return SelectedWorkloads(users, selection.gateways)
    if kind == "GatewayClass":
        raise target.refuse("kind", "GatewayClass has an effect in Kubernetes only")
    return SelectedWorkloads((), [draft.names.entry(kind, namespace, name)])
