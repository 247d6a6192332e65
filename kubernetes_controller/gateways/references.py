"""Resolves references to certificates and CAs, and the grants that cross-namespace references need. Pure."""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from kubernetes_controller.client.objects import Resource
from kubernetes_controller.gateways.objects import GROUP, AuthorityReference, Key, SecretReference, list_objects
from mesh.documents.names import INVALID_KIND, NOT_PERMITTED

ProblemOf = Callable[[Key], str]
"""Returns the problem of a Secret or a ConfigMap; "" for a valid one."""


class StatusCondition(NamedTuple):
    """A condition of a status: whether it holds, and why."""

    type: str
    holds: bool
    reason: str
    message: str = ""


NO_AUTHORITY = StatusCondition("Accepted", False, "NoValidCACertificate", "none of its CA certificates is valid")


class ReferenceGrants:
    """An index of ReferenceGrants."""

    def __init__(self, documents: Iterable[Resource]) -> None:
        self._allowed: set[tuple[str, ...]] = set()
        for grant in documents:
            for source in list_objects(grant.spec.get("from")):
                for target in list_objects(grant.spec.get("to")):
                    target_key = (
                        target.get("group"),
                        target.get("kind"),
                        grant.metadata.namespace,
                        target.get("name") or "",
                    )
                    source_key = source.get("group"), source.get("kind"), source.get("namespace")
                    self._allowed.add(tuple(map(str, (*source_key, *target_key))))

    def permits(self, kind: str, namespace: str, target: str, key: Key) -> bool:
        """Return whether an object of a namespace, such as a Gateway, may refer to a `target`, such as a Secret."""
        if namespace == key[0]:
            return True
        source = GROUP, kind, namespace, "", target, key[0]
        return bool(self._allowed & {(*source, key[1]), (*source, "")})


def resolve_certificate(
    reference: SecretReference, source: Resource, grants: ReferenceGrants, problem_of: ProblemOf
) -> tuple[Key, StatusCondition | None]:
    """Return the Secret of a document's reference, and a condition if that is not valid."""
    key = reference.namespace or source.metadata.namespace, reference.name
    reason = "InvalidCertificateRef"
    if (reference.group, reference.kind) != ("", "Secret"):
        text = f"is a {reference.kind}, not a Secret"
    elif not grants.permits(source.kind, source.metadata.namespace, "Secret", key):
        reason, text = NOT_PERMITTED, "no ReferenceGrant allows it"
    else:
        text = problem_of(key)
    return key, StatusCondition("ResolvedRefs", False, reason, f"certificate {'/'.join(key)}: {text}") if text else None


def resolve_authorities(
    references: Iterable[AuthorityReference], source: Resource, grants: ReferenceGrants, problem_of: ProblemOf
) -> tuple[tuple[Key, ...], StatusCondition | None]:
    """Return the valid ConfigMaps of a document's references, and a condition if some are not valid."""
    valid: list[Key] = []
    problem: StatusCondition | None = None
    for reference in references:
        key = reference.namespace or source.metadata.namespace, reference.name
        if (reference.group, reference.kind) != ("", "ConfigMap"):
            reason, text = INVALID_KIND, f"is a {reference.kind}, not a ConfigMap"
        elif not grants.permits(source.kind, source.metadata.namespace, "ConfigMap", key):
            reason, text = NOT_PERMITTED, "no ReferenceGrant allows it"
        else:
            reason, text = "InvalidCACertificateRef", problem_of(key)
        if text:
            problem = StatusCondition("ResolvedRefs", False, reason, f"authority {'/'.join(key)}: {text}")
        else:
            valid.append(key)
    return tuple(valid), problem
