"""The services and gateways that one of Istio's security policies applies to."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mesh.documents.access import WILDCARD
from mesh.documents.document import UNSUPPORTED, Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.names import GATEWAY_CLASS_LABEL, GATEWAY_LABEL, INGRESS_LABELS, ISTIO_ROOT, Selection

_GATEWAY_LABELS = {"Gateway": GATEWAY_LABEL, "GatewayClass": GATEWAY_CLASS_LABEL}


class PolicyScope(NamedTuple):
    """What a policy applies to; `services` is None when that is unknown, and has `*` for the whole mesh.

    It covers only some Pods of the services in `partial`. It `selects` them by `labels` or by name; otherwise it covers
    a whole namespace.
    """

    services: Sequence[str] | None
    partial: Sequence[str] = ()
    gateways: Sequence[str] = ()
    labels: Mapping[str, str] = {}
    selects: bool = False


def read_scope(document: Document, draft: Draft, spec: Fields, reaches_others: bool = True) -> PolicyScope:
    """Read a policy's selector or targets. Raises DocumentRefused.

    With `reaches_others`, a selector in Istio's root namespace matches the Pods of all namespaces.
    """
    namespace = document.reference.namespace
    targets = [*spec.objects("targetRefs"), *([target] if (target := spec.object("targetRef")) is not None else [])]
    if targets:
        spec.report_unsupported("has no effect together with a target", "selector")
        selections = [_read_target(document, draft, target) for target in targets]
        services, partial, gateways = (
            list(dict.fromkeys(name for names in column for name in names)) for column in zip(*selections, strict=True)
        )
        if not services and not gateways:
            document.note(targets[0].path, "has no effect: it matches nothing of this namespace in the mesh")
        return PolicyScope(services, partial, gateways, selects=True)
    selector = spec.object("selector")
    labels = selector.mapping("matchLabels") if selector is not None else {}
    if selector is not None and selector.names():
        raise selector.refuse(selector.names()[0], "has no counterpart")
    if not labels:
        return namespace_scope(document, draft)
    if labels.items() <= INGRESS_LABELS and not document.is_applied:
        return PolicyScope((), gateways=["istio-ingressgateway"], labels=labels, selects=True)
    selection = draft.names.selection(namespace, labels, reaches_others and namespace == ISTIO_ROOT)
    if selection is None:
        return PolicyScope(None, labels=labels, selects=True)
    if not selection.services and not selection.gateways:
        document.note("spec.selector.matchLabels", "has no effect: no Pod in the mesh has all of these labels")
    return PolicyScope(*selection, labels, selects=True)


def namespace_scope(document: Document, draft: Draft) -> PolicyScope:
    """Return the scope of a policy without a selector."""
    namespace = document.reference.namespace
    return PolicyScope([WILDCARD] if namespace == ISTIO_ROOT else draft.names.inside(namespace))


def require_services(document: Document, scope: PolicyScope) -> Sequence[str]:
    """Return the services of a scope. Raises DocumentRefused when they are unknown."""
    if scope.services is not None:
        return scope.services
    if scope.selects:
        raise document.refuse("spec.selector.matchLabels", "must be one label, app, with the name of a service")
    raise document.refuse("spec.selector", f"is required: the services in {document.reference.namespace} are unknown")


def _read_target(document: Document, draft: Draft, target: Fields) -> Selection:
    namespace, kind, name = document.reference.namespace, target.string("kind"), target.required("name")
    target.ignore("group")
    target.report_unsupported(UNSUPPORTED, "namespace")
    if WILDCARD in name and document.is_applied:
        raise target.refuse("name", "must not be a pattern")
    if kind == "Service":
        return draft.names.targeted(namespace, name)
    if kind == "ServiceEntry":
        return Selection(draft.external_services.get((namespace, name), ()))
    if kind in _GATEWAY_LABELS and document.is_applied:
        is_everywhere = kind == "GatewayClass" and namespace == ISTIO_ROOT
        return draft.names.selection(namespace, {_GATEWAY_LABELS[kind]: name}, is_everywhere) or Selection(())
    raise target.refuse("kind", "has no counterpart other than Service and ServiceEntry")
