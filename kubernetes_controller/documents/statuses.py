"""Reports the problems of documents where their authors look: in an event, and in a place that lasts.

That is the condition `Synced` for the kinds of consul-k8s and Istio, and the status of a parent for the Gateway API's
routes. Other kinds have no status, or one that their own controller replaces, so they get an annotation; tools that
apply manifests ignore annotations which they did not set.
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from eventloop.fairness import checkpoint
from kubernetes_controller.client.events import MAX_MESSAGE
from kubernetes_controller.client.objects import Metadata, Resource, timestamp
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.documents.definitions import CONDITION_GROUPS
from kubernetes_controller.documents.watches import Documents, synced_status
from kubernetes_controller.gateways.attachment import attach
from kubernetes_controller.gateways.objects import GROUP as GATEWAY_API
from kubernetes_controller.gateways.objects import ROUTES
from kubernetes_controller.gateways.statuses import route_status
from mesh.documents import consul
from mesh.documents.document import DENIES_MORE, NO_EFFECT, Problem, Reference
from mesh.documents.istio import security

PROBLEMS = "lictor.io/problems"
"""The annotation with the problems of a document that has no status."""
REFUSED = "Refused"
_EVENT = "NotTranslated"

Remarks = Callable[[Resource], Iterable[str]]
"""Returns what else keeps a document from having its effect."""


class StatusWriter:
    """Keeps the statuses of documents up to date."""

    def __init__(self, context: ControllerContext, documents: Documents, remarks: Remarks) -> None:
        """If gateways are enabled, the statuses of the Gateway API are written by their controller."""
        self._documents = documents
        self._events = context.events
        self._services = context.informers.services
        self._remarks = remarks
        self._has_gateways = context.settings.gateways
        self._observed: dict[Reference, int] = {}
        """The generation of each document's last written status; consul-k8s' CRDs do not store it there."""

    async def list_remarks(self, resources: Mapping[Reference, tuple[str, Resource]]) -> list[Problem]:
        """Return the problems of documents that their translation cannot detect."""
        problems = []
        for reference, (_, resource) in resources.items():
            await checkpoint()
            problems += [Problem(reference, "", text, code=NO_EFFECT) for text in self._remarks(resource)]
        return problems

    async def report(
        self,
        resources: Mapping[Reference, tuple[str, Resource]],
        problems: Iterable[Problem],
        effective: Container[Reference],
    ) -> None:
        """Report on documents, given with the paths of their kinds. The `effective` ones generate entries."""
        self._observed = {key: number for key, number in self._observed.items() if key in resources}
        by_document: dict[Reference, list[Problem]] = {}
        for problem in problems:
            by_document.setdefault(problem.document, []).append(problem)
        for reference, (path, resource) in resources.items():
            await checkpoint()
            await self._report(path, resource, reference, by_document.get(reference, []), reference in effective)
        for reference, listed in by_document.items():
            is_generated = reference.group == consul.GROUP and reference not in resources  # For a route of Knative.
            is_service = is_generated or reference[:2] == ("", "Service")
            if is_service and (service := self._services.get(reference[2:])) is not None:
                await self._events.warn("Service", "v1", service.metadata, _EVENT, _join(listed), is_lasting=True)
            elif reference[:2] == ("", "Namespace"):
                about = Metadata(reference.name, reference.name)
                await self._events.warn("Namespace", "v1", about, _EVENT, _join(listed), is_lasting=True)

    async def _report(
        self, path: str, resource: Resource, reference: Reference, problems: Sequence[Problem], is_effective: bool
    ) -> None:
        text, group = f"spec {resource.defect}" if resource.defect else _join(problems), reference.group
        if resource.metadata.deletion_timestamp is not None:
            if group == consul.GROUP:
                await self._documents.release(path, resource)
            return
        if text and group != consul.GROUP:  # Kubernetes' own kinds have no other place for it.
            await self._events.warn(
                resource.kind, resource.api_version, resource.metadata, _EVENT, text, is_lasting=not group
            )
        if group in CONDITION_GROUPS:
            await self._write_condition(path, resource, reference, text, _failure(problems, is_effective))
        elif group == GATEWAY_API:
            if not self._has_gateways and resource.kind in ROUTES:
                await self._write_parents(path, resource, problems)
        elif group and resource.metadata.annotations.get(PROBLEMS, "") != text[:MAX_MESSAGE]:
            await self._documents.annotate(path, resource, PROBLEMS, text[:MAX_MESSAGE] or None)

    async def _write_condition(
        self, path: str, resource: Resource, reference: Reference, text: str, failure: str
    ) -> None:
        if text or reference.group in (consul.GROUP, security.GROUP):
            status = synced_status(resource, bool(failure), text, self._observed.get(reference, -1), failure)
        else:
            status = _without_condition(resource)
        if status is not None and await self._documents.update_status(path, resource, status):
            self._observed[reference] = resource.metadata.generation

    async def _write_parents(self, path: str, route: Resource, problems: Sequence[Problem]) -> None:
        try:
            attachments = list(attach(route, {}, lambda name: {}, lambda key: self._services.get(key) is not None))
        except msgspec.ValidationError:  # Its definition has no schema, and the event says what is wrong.
            return
        status = route_status(route, attachments, problems, timestamp())
        if status["parents"] != (route.status.get("parents") or []):
            await self._documents.update_status(path, route, status)


def _join(problems: Iterable[Problem]) -> str:
    return "; ".join(dict.fromkeys(f"{problem.field} {problem.reason}".strip() for problem in problems))


def _failure(problems: Sequence[Problem], is_effective: bool) -> str:
    """Return the reason why a document does not do what it says; "" if it does, at least in part."""
    codes = {problem.code for problem in problems}
    if any(problem.refused for problem in problems):
        return REFUSED
    if DENIES_MORE in codes:
        return DENIES_MORE
    return NO_EFFECT if NO_EFFECT in codes or (problems and not is_effective) else ""


def _without_condition(resource: Resource) -> dict[str, Any] | None:
    """Return a document's status without our condition; None if it has none."""
    conditions = resource.status.get("conditions")
    if not isinstance(conditions, list):
        return None
    others = [item for item in conditions if not isinstance(item, dict) or item.get("type") != "Synced"]
    return {"conditions": others or None} if others != conditions else None
