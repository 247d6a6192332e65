"""What Istio's Telemetry and plugins have in common: they become the extensions of a workload policy."""

from collections.abc import Mapping, Sequence
from typing import TypeVar

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import PolicyTargets
from mesh.proxy_code import mark_entry
from model.structs.catalog import EnvoyExtension
from model.structs.workload_policy import WorkloadPolicyConfigEntry

T = TypeVar("T")


def add_extensions(
    document: Document, draft: Draft, scope: PolicyTargets, extensions: Sequence[EnvoyExtension], is_code: bool = False
) -> None:
    """Add the policy with a document's extensions. Raises DocumentRefused.

    The controller writes it with its own token, so code is marked unless it comes from the mesh's root namespace.
    """
    policy = WorkloadPolicyConfigEntry(envoy_extensions=list(extensions))
    if is_code and document.names.in_kubernetes and document.reference.namespace != ISTIO_ROOT:
        policy = mark_entry(policy)
    if extensions:
        draft.add_policy(document, scope, policy)


def read_choice(fields: Fields, name: str, choices: Mapping[str, T]) -> T:
    """Read an enumeration, whose first value is its default. Raises DocumentRefused."""
    value = fields.string(name, next(iter(choices)))
    if value not in choices:
        raise fields.refuse(name, f"must be one of {', '.join(choices)}")
    return choices[value]


def read_mode(match: Fields) -> str:
    """Read the direction of the calls that a rule is for; "" for both."""
    return read_choice(
        match, "mode", {"CLIENT_AND_SERVER": "", "UNDEFINED": "", "CLIENT": "outbound", "SERVER": "inbound"}
    )
