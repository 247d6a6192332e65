"""The proxies that a document selects, and its policy for them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from mesh.documents.document import Document
from mesh.intentions import WILDCARD
from mesh.naming import split_label
from mesh.services.labels import APP_LABELS
from model.namespaces import spelled
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.workload_policy import LabelRequirement, WorkloadPolicyConfigEntry, WorkloadSelector


class PolicyTargets(NamedTuple):
    """What a document applies to: sidecars, by `selectors` with the namespaces of their entries, and `gateways`.

    `services` are known to have such sidecars; `*` stands for all of `default`. It `selects` by labels or by name;
    otherwise it covers a whole namespace.
    """

    selectors: Sequence[tuple[str, WorkloadSelector]] = ()
    services: Sequence[str] = ()
    gateways: Sequence[str] = ()
    selects: bool = True


class ResolvedPolicies(NamedTuple):
    """What a document means: the contents of policies with their targets, and the providers that they refer to."""

    policies: Sequence[tuple[PolicyTargets, WorkloadPolicyConfigEntry]] = ()
    providers: Sequence[JWTProviderConfigEntry] = ()


class Policy(NamedTuple):
    """The `content` of a document's entries, which lacks their name and selector; `related` documents contributed."""

    document: Document
    scope: PolicyTargets
    content: WorkloadPolicyConfigEntry
    related: Sequence[Document] = ()


def select_namespace(document: Document, everywhere: bool = False) -> PolicyTargets:
    """Return the scope of a document's whole namespace, or of the whole mesh."""
    names, namespace = document.names, document.reference.namespace
    selection = names.selection(namespace, {}, everywhere)
    services, gateways = (selection.services, selection.gateways) if selection is not None else ((), ())
    if everywhere:
        selector = WorkloadSelector(all_namespaces=True)
        return PolicyTargets([("", selector)], [WILDCARD, *(services if names.is_applied() else ())], gateways, False)
    known = names.inside(namespace)
    if known is not None and not names.is_applied():
        return PolicyTargets([("", WorkloadSelector())], known, selects=False)
    if not names.is_applied():  # The services that the namespace's other documents name are added later.
        selector = WorkloadSelector(all_namespaces=True, hosts=[f"{namespace}/*"], kubernetes_namespace=namespace)
        return PolicyTargets([("", selector)], selects=False)
    target = names.namespace(namespace)
    hosts = [f"{target}/*"] if target and names.is_mirrored(namespace) else spell_services(services)
    selector = WorkloadSelector(hosts=hosts or None, kubernetes_namespace=namespace)
    return PolicyTargets([(target, selector)], services, gateways, selects=False)


def select_labels(
    document: Document,
    labels: Mapping[str, str],
    expressions: Sequence[LabelRequirement] = (),
    everywhere: bool = False,
) -> PolicyTargets:
    """Return the scope of the Pods with some labels, in a document's namespace or `everywhere`."""
    if not labels and not expressions:
        return select_namespace(document, everywhere)
    names, namespace = document.names, document.reference.namespace
    selection = names.selection(namespace, labels, everywhere, expressions)
    conditions = {"labels": dict(labels) or None, "expressions": list(expressions) or None}
    if not names.is_applied():
        if selection is not None:
            return select_services(selection.services)
        services = [labels[label] for label in APP_LABELS if label in labels][:1]
        selector = WorkloadSelector(all_namespaces=everywhere, **conditions)  # type: ignore[arg-type]
        return PolicyTargets([("", selector)], services)
    services, gateways = (list(selection.services), selection.gateways) if selection is not None else ([], ())
    selector = WorkloadSelector(
        all_namespaces=everywhere,
        hosts=spell_services(services) or None,
        kubernetes_namespace=WILDCARD if everywhere else namespace,
        **conditions,  # type: ignore[arg-type]
    )
    return PolicyTargets([("" if everywhere else names.namespace(namespace), selector)], services, gateways)


def join_targets(parts: Sequence[PolicyTargets]) -> PolicyTargets:
    """Return the scope of some results of `select_labels` that have no Pod in common.

    Only the first selector lists the services on hosts, so that no proxy gets a policy twice.
    """
    if len(parts) == 1:
        return parts[0]
    (namespace, first), *others = selectors = [item for part in parts for item in part.selectors]
    hosts = list(dict.fromkeys(host for _, selector in selectors for host in selector.hosts or ()))
    return PolicyTargets(
        [
            (namespace, replace(first, hosts=hosts or None)),
            *((namespace, replace(selector, hosts=None)) for namespace, selector in others),
        ],
        list(dict.fromkeys(name for part in parts for name in part.services)),
        list(dict.fromkeys(name for part in parts for name in part.gateways)),
    )


def select_services(services: Sequence[str]) -> PolicyTargets:
    """Return the scope of all instances of some services."""
    by_namespace: dict[str, list[str]] = {}
    for service in services:
        by_namespace.setdefault(split_label(service)[1], []).append(service)
    selectors = [(namespace, WorkloadSelector(services=listed)) for namespace, listed in by_namespace.items()]
    return PolicyTargets(selectors, services)


def spell_services(services: Iterable[str]) -> list[str]:
    """Return services as `NAMESPACE/NAME`."""
    return [f"{spelled(namespace)}/{name}" for name, namespace in map(split_label, services)]
