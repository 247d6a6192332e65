"""The labels that Istio's injector adds to Pods, expressed by the labels that Pods have without it.

Istio takes `service.istio.io/canonical-name` from the first of several labels that a Pod has. So a selector for the
name `web` means: the Pods with that label, or those that lack it and have `app.kubernetes.io/name: web`, and so on.
"""

import itertools
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from mesh.documents.document import Document, Fields
from mesh.services.labels import CANONICAL_NAME, CANONICAL_REVISION, DEFAULTS, WORKLOAD
from model.structs.workload_policy import LabelRequirement

_TLS_MODE = "security.istio.io/tlsMode"
_SOURCES = {
    CANONICAL_NAME: (CANONICAL_NAME, "app.kubernetes.io/name", "app", WORKLOAD),
    CANONICAL_REVISION: (CANONICAL_REVISION, "app.kubernetes.io/version", "version"),
    _TLS_MODE: (_TLS_MODE,),
}
"""For each added label, those from which it takes its value, in their order."""
ADDED_LABELS = frozenset(_SOURCES)


class PodMatch(NamedTuple):
    """The Pods that have all `labels`, and meet all `expressions`."""

    labels: Mapping[str, str]
    expressions: tuple[LabelRequirement, ...] = ()


def list_matches(document: Document, field: str, labels: Mapping[str, str], only_restricts: bool) -> list[PodMatch]:
    """Return the sets of Pods, of which no two overlap, that a document's labels select in Istio.

    The first set has the labels as they are written. A document of an earlier release gets no other set until it is
    written again, unless it `only_restricts` the calls to its Pods.
    """
    added, names = sorted(labels.keys() & ADDED_LABELS), document.names
    if not added or (names.in_kubernetes and not names.is_applied()):
        return [PodMatch(labels)]
    if document.is_earlier and not only_restricts:
        until = "as before lictor 0.9, until you change the document or create it again"
        document.note(field, f"selects only the Pods that have {added[0]} in their templates, {until}")
        return [PodMatch(labels)]
    others = PodMatch({name: value for name, value in labels.items() if name not in added})
    combinations = itertools.product(*(_list_origins(name, labels[name]) for name in added))
    return [match for parts in combinations if (match := _intersect(others, *parts)) is not None]


def _list_origins(name: str, value: str) -> Iterator[PodMatch]:
    """Yield the ways in which a Pod can come by a value of an added label."""
    absent: tuple[LabelRequirement, ...] = ()
    for source in _SOURCES[name]:
        yield PodMatch({source: value}, absent)
        absent += (LabelRequirement(key=source, operator="DoesNotExist"),)
    if (name, value) == (CANONICAL_REVISION, "latest"):
        yield PodMatch({}, absent)
    elif (name, value) == (_TLS_MODE, "istio"):  # The Pods that were injected in Istio's place, but no gateways.
        yield PodMatch({}, (*absent, LabelRequirement(key=DEFAULTS, operator="Exists")))


def _intersect(*parts: PodMatch) -> PodMatch | None:
    """Return the Pods that are in all of some sets; None if there can be none."""
    labels = {name: value for part in parts for name, value in part.labels.items()}
    expressions = tuple(item for part in parts for item in part.expressions)
    if any(not part.labels.items() <= labels.items() for part in parts):
        return None
    if any(item.operator == "DoesNotExist" and item.key in labels for item in expressions):
        return None
    return PodMatch(labels, expressions)


def read_own_labels(fields: Fields, name: str) -> dict[str, str]:
    """Read the labels of a route or rule, which sees only the labels in Pods' templates."""
    labels = fields.mapping(name)
    if added := labels.keys() & ADDED_LABELS:
        reason = f"matches only the Pods that have {min(added)} in their templates: lictor does not add that label"
        fields.document.note(fields.path_of(name), reason)
    return labels
