"""Decides which Kubernetes namespace may configure what. Pure.

A mirrored namespace owns everything in its namespace of lictor. Where several share one, a service belongs to the
namespace that used its name first. Documents in lictor's own namespace and in Istio's may configure anything.

Settings for the whole mesh, and the gateways that all namespaces share, affect everybody's calls. So their documents
count only in those two namespaces, and in the ones that the operator trusts.
"""

import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import NamedTuple

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Service
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods.identities import OwnerLookup
from mesh.documents import consul
from mesh.documents.document import Problem, Reference
from mesh.documents.names import ISTIO_ROOT, OUTSIDE_PORT
from mesh.documents.namespaces import label_of
from mesh.documents.translation import Entry
from mesh.naming import split_label
from model.kinds import SERVICE_ENTRY_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import DEFAULT_NAMESPACE, qualified, resolve, spelled
from model.structs.config_entries import TerminatingGatewayConfigEntry

TRUSTED = "lictor.io/trusted-namespaces"
"""The annotation of lictor's own namespace that lists others which may have documents of the `MESH_KINDS`."""
MESH_KINDS = ("ProxyDefaults", "Mesh", "ExportedServices", "IngressGateway", "TerminatingGateway")
"""consul-k8s' kinds that affect all namespaces; a gateway of a mirrored namespace does not."""
_DERIVED = (
    re.compile(r".+\.([^.]+)\.(?:consumer|external)(?:-route-[0-9]+)?"),
    re.compile(r"([^.]+)\..+-gateway-route-[0-9]+"),
    re.compile(r"gateway\.([^.]+)\..+"),
)
"""The names that the controller derives from a Kubernetes namespace, which is their group."""
_SPLITTER = re.compile(r"-route-[0-9]+$")


class Trust(NamedTuple):
    """The namespaces that may have documents of the `MESH_KINDS`, and such documents that count wherever they are."""

    namespaces: Container[str] = ()
    documents: Container[Reference] = ()


def parse_trusted(annotations: Mapping[str, str], replaces_mesh: bool = False) -> list[str]:
    """Return the trusted namespaces, given the annotations of lictor's own.

    Without any it is `default`, as in consul-k8s' guides; users of other meshes expect no such rights there.
    """
    return annotations.get(TRUSTED, "" if replaces_mesh else DEFAULT_NAMESPACE).replace(",", " ").split()


class Owners:
    """The owners of services at one moment."""

    def __init__(
        self,
        namespaces: NamespaceMap,
        service_of: Callable[[Key], Service | None],
        owner_of: OwnerLookup = lambda service, namespace: "",
        home: str = "",
        trust: Trust | None = None,
        claims: Mapping[str, str] = {},
    ) -> None:
        """`owner_of` knows the services with Pods in the shared namespace, and `claims` has the owners of others.

        Without `trust`, as without ACLs, every namespace is trusted.
        """
        self._namespaces = namespaces
        self._service_of = service_of
        self._owner_of = owner_of
        self.home = home
        self._trust = trust
        self._claims = claims

    def is_root(self, namespace: str) -> bool:
        """Return whether the documents of a namespace may configure all others."""
        return namespace in (self.home, ISTIO_ROOT)

    def shared_owner(self, name: str, namespace: str) -> str:
        """Return the other namespace that owns the name of a namespace's own Service or account; else ""."""
        if not self._namespaces.is_shared(self._namespaces.target(namespace)):
            return ""
        claimant = self._claims.get(name, namespace) if namespace != self.home else namespace
        return self._owner_of(name, namespace) or ("" if claimant == namespace else claimant)

    def owner(self, service: str, namespace: str) -> str:
        """Return the namespace that owns a service, unless the documents of `namespace` may configure it."""
        name, place = split_label(service)
        if self.is_root(namespace):
            return ""
        is_inside = place == self._namespaces.target(namespace)
        if is_inside and not self._namespaces.is_shared(place):
            return ""
        if is_inside or not place:
            if match := next(filter(None, (pattern.fullmatch(name) for pattern in _DERIVED)), None):
                return "" if match[1] == namespace else match[1]
            if not place and self._outside_owner(name):  # Routes from other namespaces need its protocol, too.
                return ""
        if not is_inside:
            return spelled(place).removeprefix(self._namespaces.mirroring.prefix)
        return self.shared_owner(name, namespace) or self.shared_owner(_SPLITTER.sub("", name), namespace)

    def _outside_owner(self, name: str) -> str:
        match = OUTSIDE_PORT.fullmatch(name)
        return match[2] if match and self._service_of((match[2], match[1])) is not None else ""

    def check(self, document: Reference, key: EntryKey) -> Problem | None:
        """Return the problem if a document must not define an entry."""
        if self.is_root(document.namespace):
            return None
        if document.group == consul.GROUP and document.kind in MESH_KINDS and not self._is_trusted(document, key):
            reason = (
                f"affects all namespaces, so it must be in {self.home!r}, or in a namespace that is listed in the "
                f"annotation {TRUSTED} of that one"
            )
            return Problem(document, "", reason, refused=True)
        if key.kind == EntryKind.PROXY_DEFAULTS and document.group != consul.GROUP:
            key = EntryKey(EntryKind.SERVICE_DEFAULTS, "*")
        if key.kind not in SERVICE_ENTRY_KINDS:
            return None
        owner = self.owner(label_of(key), document.namespace)
        if not owner and document.group == consul.GROUP and not key.namespace:
            owner = self._outside_owner(key.name)
        if owner in ("", document.namespace):
            return None
        name = qualified(key.name, key.namespace)
        subject = "all services, which belong" if key.name == "*" else f"the service {name!r}, which belongs"
        return Problem(document, "", f"is about {subject} to the namespace {owner!r}", refused=True)

    def _is_trusted(self, document: Reference, key: EntryKey) -> bool:
        if self._trust is None or not self._namespaces.is_shared(key.namespace) or key.kind in SERVICE_ENTRY_KINDS:
            return True
        return document.namespace in self._trust.namespaces or document in self._trust.documents

    def find_foreign_documents(self, entries: Sequence[Entry]) -> dict[int, Problem]:
        """Return, by position, the documents that would change what belongs to other namespaces."""
        return dict(_find_foreign_providers(entries)) | {
            position: problem
            for entry in entries
            for key in _list_subjects(entry)
            for document, position in zip(entry.documents, entry.positions, strict=True)
            if (problem := self.check(document, key))
        }

    def with_documented_services(self, entries: Sequence[Entry]) -> "Owners":
        """Return owners that also cover the shared namespace's services without Pods, such as routing-only ones.

        Among the namespaces whose documents describe such a service, the one with the oldest Service of that name owns
        it; otherwise routes in other namespaces could divert its callers.
        """
        claims: dict[str, tuple[str, str]] = {}
        for entry in entries:
            kind, name, place = entry.key
            if kind not in SERVICE_ENTRY_KINDS or not self._namespaces.is_shared(place) or self._owner_of(name, ""):
                continue
            for namespace in {document.namespace for document in entry.documents} - {self.home}:
                service = self._service_of((namespace, name))
                if service is not None and self._namespaces.target(namespace) == place:
                    claimant = service.metadata.creation_timestamp, namespace
                    claims[name] = min(claims.get(name, claimant), claimant)
        first = {name: namespace for name, (_, namespace) in claims.items()}
        return Owners(self._namespaces, self._service_of, self._owner_of, self.home, self._trust, first)


def _find_foreign_providers(entries: Sequence[Entry]) -> Iterator[tuple[int, Problem]]:
    """Yield the documents that define a JWT provider under the qualified name of another namespace's."""
    for entry in (item for item in entries if item.key.kind == EntryKind.JWT_PROVIDER):
        owner = entry.key.name.rpartition(".")[2]
        if "." in entry.key.name and any(document.namespace == owner for document in entry.documents):
            reason = f"has the name of a JWT provider of the namespace {owner!r}"
            for document, position in zip(entry.documents, entry.positions, strict=True):
                if document.namespace != owner:
                    yield position, Problem(document, "", reason, refused=True)


def _list_subjects(entry: Entry) -> Iterator[EntryKey]:
    """Yield an entry's key; for a terminating gateway also its services, whose identities and traffic it receives."""
    key = entry.key
    yield key
    for linked in entry.entry.services or () if isinstance(entry.entry, TerminatingGatewayConfigEntry) else ():
        if (namespace := resolve(linked.namespace, key.namespace)) != key.namespace or linked.name != "*":
            yield EntryKey(EntryKind.SERVICE_DEFAULTS, linked.name, namespace)
