"""Kubernetes' label selectors."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mesh.documents.document import Fields
from mesh.entries.workload_policies import normalize_policy
from mesh.policies.selection import meets
from model.errors import RpcError
from model.structs.workload_policy import LabelRequirement, WorkloadPolicyConfigEntry, WorkloadSelector


class LabelSelector(NamedTuple):
    """Conditions on labels, which must all hold."""

    labels: Mapping[str, str] = {}
    expressions: Sequence[LabelRequirement] = ()

    @property
    def keys(self) -> set[str]:
        """The labels that it looks at."""
        return {*self.labels, *(item.key for item in self.expressions)}

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether labels meet all conditions."""
        has_labels = self.labels.items() <= labels.items()
        return has_labels and all(meets(item, labels.get(item.key)) for item in self.expressions)


def read_selector(selector: Fields) -> LabelSelector:
    """Read a selector. An unknown field is refused, since without it more would be selected."""
    expressions = [
        LabelRequirement(item.required("key"), item.required("operator"), item.strings("values") or None)
        for item in selector.objects("matchExpressions")
    ]
    labels = selector.mapping("matchLabels")
    if selector.names():
        raise selector.refuse(selector.names()[0], "is not a known field")
    check_policy(selector, "", WorkloadPolicyConfigEntry(name="a", selector=WorkloadSelector(expressions=expressions)))
    return LabelSelector(labels, expressions)


def check_policy(fields: Fields, name: str, entry: WorkloadPolicyConfigEntry) -> None:
    """Refuse the field `name` unless an entry that is made of it is valid."""
    try:
        normalize_policy(entry)
    except RpcError as error:
        raise fields.refuse(name, f"is not valid: {error.text.partition('.')[2]}") from None
