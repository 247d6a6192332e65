"""Translates all documents of a Kubernetes cluster, with the names that they have there. Pure."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from kubernetes_controller.client.informer import Key, Objects
from kubernetes_controller.client.objects import Namespace, Pod, Resource, Service
from kubernetes_controller.documents import linkerd_defaults
from kubernetes_controller.documents.aliases import alias_document, is_alias, list_ineffective
from kubernetes_controller.documents.cluster_names import ClusterNames
from kubernetes_controller.documents.definitions import PEERING_KINDS
from kubernetes_controller.documents.incremental import IncrementalTranslator, ResolvedDocument
from kubernetes_controller.documents.owners import Owners, Trust
from kubernetes_controller.documents.pod_remarks import PodRemarks
from kubernetes_controller.gateways.binding import GatewayBinding
from kubernetes_controller.gateways.destinations import Destinations
from kubernetes_controller.gateways.objects import BACKEND_POLICY, list_objects
from kubernetes_controller.gateways.objects import GROUP as GATEWAY_API
from kubernetes_controller.gateways.service_ports import service_documents
from kubernetes_controller.gateways.unbound_routes import Routes
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods.identities import OwnerLookup, ServiceGrant
from kubernetes_controller.pods.workloads import Workloads
from kubernetes_controller.services.backends import Backends, Ports
from kubernetes_controller.services.knative import route_documents
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.unproxied_pods import Needs
from mesh.documents import consul
from mesh.documents.document import Problem, Reference
from mesh.documents.gateway_api.kinds import EXTERNAL_PARENTS
from mesh.documents.names import Names
from mesh.documents.namespaces import label_of
from mesh.documents.recorded_names import OTHER_SIDE
from mesh.documents.translation import (
    Entry,
    translated_annotations,
)
from mesh.entries.external_hosts import TLS
from mesh.entries.references import chained_services
from mesh.naming import service_label, split_label
from mesh.policies.selection import REGISTRY_ONLY
from model.kinds import ROUTING_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import qualified, stored
from model.structs.api_gateway import Route
from model.structs.config_entries import ServiceConfigEntry, TerminatingGatewayConfigEntry
from model.structs.routing import ServiceResolverConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_INPUT_KINDS = (
    EntryKind.JWT_PROVIDER,
    EntryKind.PROXY_DEFAULTS,
    EntryKind.SERVICE_DEFAULTS,
    EntryKind.SERVICE_RESOLVER,
)
"""The kinds of the entries that `ClusterNames` reads."""


class ClusterState(NamedTuple):
    """What the translation of documents depends on; see `ConfigEntrySync`."""

    services: Objects[Service]
    mesh_services: MeshServices
    namespaces: NamespaceMap
    home: str = ""
    owner_of: OwnerLookup = lambda service, namespace: ""
    grants: Collection[ServiceGrant] | None = None
    entries: Mapping[EntryKey, Any] = {}
    """At least those that `select_inputs` returns."""
    pods: Sequence[Pod] = ()
    deleted: Sequence[Service] = ()
    """Services that may be recreated; policies keep applying to them in the meantime."""
    gateways: tuple[GatewayBinding, Backends] | None = None
    has_acls: bool = True
    has_accounts: bool = True
    """Whether the certificates of new Pods name their accounts, given ACLs."""
    namespace_objects: Sequence[Namespace] = ()
    replaced: Collection[str] = ()
    """The meshes whose place lictor has taken."""
    trust: Trust = Trust()
    former_owner: Callable[[str], str] = lambda name: ""
    """See `Moves.owner`."""
    pinned: Collection[str] = ()
    """The services that cannot get the protocols that their Services declare."""


class ClusterTranslation(NamedTuple):
    """The documents to submit, each with the names that it has looked up, and what else they need."""

    documents: list[ResolvedDocument]
    foreign: list[Problem]
    """Why the other documents are left out, and remarks that only the cluster can make."""
    addresses: dict[str, str]
    """The cluster IPs of services that may have no Pods."""
    namespaces: set[str]
    """The Kubernetes namespaces whose namespaces of lictor get entries."""
    effective: set[Reference]
    """The documents that generate entries."""
    subjects: set[str]
    """The services whose entries matter to the documents."""
    names: Names
    owners: Owners
    routes: Routes
    needs: Needs = Needs()


Translators = dict[tuple[bool, str], IncrementalTranslator]
"""The translator of each pass over the documents, by whether it is for the other side, and by its purpose."""
_Translate = Callable[[str, Sequence[Any], Names], tuple[list[ResolvedDocument], tuple[Entry, ...]]]


def translate_cluster(
    cluster: ClusterState, resources: Sequence[Resource], translators: Translators | None = None
) -> ClusterTranslation:
    """Translate documents, which are given oldest first. This is slow: call it in a thread.

    With the `translators` of the last call, which it updates, it repeats only what has changed since.
    While a namespace is being moved, both of its names must work, so each document gets the names of both sides.
    """
    kept = {} if translators is None else translators
    unused = set(kept)

    def translate(
        is_other_side: bool, purpose: str, documents: Sequence[Any], names: Names
    ) -> tuple[list[ResolvedDocument], tuple[Entry, ...]]:
        unused.discard((is_other_side, purpose))
        return kept.setdefault((is_other_side, purpose), IncrementalTranslator()).translate(documents, names)

    result = _translate_with_namespaces(cluster, resources, partial(translate, False))
    if (namespaces := cluster.namespaces.other_side()) is not None:
        other = _translate_with_namespaces(cluster._replace(namespaces=namespaces), resources, partial(translate, True))
        others = {document.reference: document.results for document in other.documents}
        for position, own in enumerate(result.documents):
            if own.reference in others:
                result.documents[position] = own._replace(results={**own.results, OTHER_SIDE: others[own.reference]})
        result.subjects.update(other.subjects)
    for key in unused:
        del kept[key]
    return result


def _translate_with_namespaces(
    cluster: ClusterState, resources: Sequence[Resource], translate: _Translate
) -> ClusterTranslation:
    documents = [content_of(item) for item in resources if is_mesh_document(item)]
    destinations, running = None, []
    if cluster.gateways is not None:
        binding, backends = cluster.gateways
        destinations, running = Destinations(cluster.services, backends, binding.istio.placements), binding.running
        documents += binding.documents
    documents += service_documents(resources, cluster.services, cluster.namespaces.is_mirrored)
    documents += route_documents(cluster.services, set(map(reference_to, resources)))
    documents += linkerd_defaults.list_settings(resources)
    if "linkerd" in cluster.replaced:
        documents += linkerd_defaults.list_documents(cluster.namespace_objects, resources, cluster.home)
    providers = {item.metadata.key for item in resources if reference_to(item)[:2] == (consul.GROUP, "JWTProvider")}

    consulted: set[str] = set()

    def names_for(owners: Owners) -> ClusterNames:
        services = [*cluster.deleted, *cluster.services]
        return ClusterNames(
            cluster.services,
            cluster.entries,
            owners,
            cluster.mesh_services,
            cluster.namespaces,
            destinations,
            cluster.deleted,
            Workloads(
                cluster.pods,
                services,
                cluster.grants,
                owners.shared_owner,
                running,
                cluster.namespaces,
                cluster.has_accounts,
            ),
            providers,
            former_owner=cluster.former_owner,
            consulted=consulted,
            namespace_labels={item.metadata.name: item.metadata.labels for item in cluster.namespace_objects},
            replaced=cluster.replaced,
        )

    trust = cluster.trust if cluster.has_acls else None
    owners = Owners(cluster.namespaces, cluster.services.get, cluster.owner_of, cluster.home, trust)
    names = names_for(owners)
    written, entries = translate("all", documents, names)
    aliases = {names.service(*item.metadata.key): item for item in _list_routed(entries, cluster, names)}
    if aliases := {label: item for label, item in aliases.items() if is_alias(item)}:
        added = {item.metadata.key: alias_document(item, cluster.services) for item in aliases.values()}
        documents = [*(item for item in documents if _service_key(item) not in added), *added.values()]
        written, entries = translate("with aliases", documents, names)
    if cluster.has_acls:
        owners = owners.with_documented_services(entries)
    foreign: list[Problem] = []

    def find_foreign(entries: Sequence[Entry]) -> dict[int, Problem]:
        return dict(_find_pinning(entries, cluster)) | owners.find_foreign_documents(entries)

    if find_foreign(entries):
        # Neither a policy nor a gateway route may mistake another namespace's service for a Service of the same name.
        names = names_for(owners)
        while True:
            written, entries = translate("without foreign", documents, names)
            if not (problems := find_foreign(entries)):
                break
            foreign += problems.values()
            documents = [document for position, document in enumerate(documents) if position not in problems]
    foreign += list_ineffective(entries, aliases)
    routed = _list_routed(entries, cluster, names)
    foreign += _list_unreachable(entries, cluster, names, routed)
    foreign += PodRemarks(entries, cluster.pods, list(cluster.services), cluster.namespaces)
    contents = (*(item.entry for item in entries), *cluster.entries.values())
    needs = Needs(
        frozenset(item.metadata.key for item in routed),
        any(map(_needs_registry, contents)),
        _list_outside_ports(written) if destinations is not None else {},
    )
    filled = {entry.key.namespace for entry in entries} - {""}
    present = {item.metadata.namespace for item in cluster.pods}
    present |= {document.namespace for entry in entries for document in entry.documents}
    return ClusterTranslation(
        written,
        foreign,
        _routed_addresses(entries, cluster, names),
        {name for name in present if not filled.isdisjoint(cluster.namespaces.targets(name))},
        {document for entry in entries for document in entry.documents},
        consulted | {label for entry in entries for label in _list_services(entry)},
        names,
        owners,
        {entry.key: entry.documents for entry in entries if isinstance(entry.entry, Route)},
        needs,
    )


def _list_outside_ports(documents: Sequence[ResolvedDocument]) -> Ports:
    """Return the ports that the routes of gateways lead to, of Services that are not in the mesh."""
    ports: dict[Key, frozenset[str]] = {}
    for document in documents:
        for query, (method, arguments) in document.questions.items():
            if method in ("backend", "udp_backend") and (place := document.results[query]).get("outside"):
                ports[arguments[:2]] = ports.get(arguments[:2], frozenset()) | {place["service"].rpartition(".")[2]}
    return ports


def _service_key(document: Mapping[str, Any]) -> tuple[str, str] | None:
    about = document["metadata"]
    return (about["namespace"], about["name"]) if document["kind"] == "Service" else None


def select_inputs(entries: Mapping[EntryKey, Any]) -> dict[EntryKey, Any]:
    """Return the entries that a translation may read."""
    return {key: entry for key, entry in entries.items() if key.kind in _INPUT_KINDS or _needs_registry(entry)}


def _needs_registry(entry: object) -> bool:
    """Return whether an entry makes proxies tell the cluster's Services without proxies from other destinations."""
    if isinstance(entry, WorkloadPolicyConfigEntry):
        return entry.egress is not None and entry.egress.outbound_policy == REGISTRY_ONLY
    if isinstance(entry, TerminatingGatewayConfigEntry):
        ports = (port for link in entry.services or () if link.external for port in link.external.ports or ())
        return any(port.protocol != TLS for port in ports)
    return False


def _list_routed(entries: Sequence[Entry], cluster: ClusterState, names: Names) -> list[Service]:
    """Return the Services that routes, rules and authorizers name, if lictor replaces another mesh."""
    labels = {
        label
        for entry in (entries if cluster.replaced else ())
        if entry.key.kind in ROUTING_KINDS
        or (isinstance(entry.entry, ServiceConfigEntry) and entry.entry.envoy_extensions)
        for label in _list_services(entry)
    }
    labels.update(label for entry in entries if cluster.replaced for label in _list_authorizers(entry))
    return [item for item in cluster.services if names.service(*item.metadata.key) in labels] if labels else []


def _list_authorizers(entry: Entry) -> Iterator[str]:
    """Yield the service that a policy with the action CUSTOM asks."""
    authorization = entry.entry.authorization if isinstance(entry.entry, WorkloadPolicyConfigEntry) else None
    if authorization is None or authorization.extension is None:
        return
    config = (authorization.extension.arguments or {}).get("Config", {})
    target = (config.get("HttpService") or config.get("GrpcService") or {}).get("Target", {})
    if service := target.get("Service"):
        yield service_label(service["Name"], stored(service.get("Namespace", "")))


def _list_unreachable(
    entries: Sequence[Entry], cluster: ClusterState, names: Names, routed: Sequence[Service]
) -> Iterator[Problem]:
    """Yield a remark for each document that names a Service without proxies whose name other namespaces may use."""
    keys = {
        names.service(*key): key
        for key in (item.metadata.key for item in routed)
        if cluster.mesh_services.is_unproxied(key) and not cluster.namespaces.is_mirrored(key[0])
    }
    pairs = {
        (document, keys[label])
        for entry in entries
        if keys and entry.key.kind in ROUTING_KINDS
        for label in keys.keys() & _list_services(entry)
        for document in entry.documents
    }
    for document, (namespace, name) in sorted(pairs):
        reason = f"has no effect on {name} in {namespace}, and reaches none of its Pods: they have no proxy"
        yield Problem(document, "", f"{reason}, and their namespace is not mirrored")


def _list_services(entry: Entry) -> list[str]:
    """Return the label of an entry, and those of the services that it leads to."""
    return [label_of(entry.key), *(service_label(item.name, item.namespace) for item in chained_services(entry.entry))]


def _find_pinning(entries: Sequence[Entry], cluster: ClusterState) -> Iterator[tuple[int, Problem]]:
    """Yield the documents whose routes may keep another namespace's service from changing its protocol."""
    for entry in entries if cluster.pinned else ():
        for name, namespace in (split_label(label) for label in _list_services(entry)[1:] if label in cluster.pinned):
            reason = f"leads to {qualified(name, namespace)}, whose protocol is changing"
            for document, position in zip(entry.documents, entry.positions, strict=True):
                if namespace not in cluster.namespaces.targets(document.namespace):
                    yield position, Problem(document, "", reason, refused=True)


def _routed_addresses(entries: Sequence[Entry], cluster: ClusterState, names: Names) -> dict[str, str]:
    """Return the cluster IPs of the services that documents describe and that have no Pods.

    Services that fail over are included too: their callers must not lose the address when the last Pod goes away.
    """
    addresses = {}
    for entry in entries:
        kind, name, _ = entry.key
        for document in entry.documents if kind in ROUTING_KINDS else ():
            key = document.namespace, name
            service = cluster.services.get(key)
            if service is None or service.spec.cluster_ip in ("", "None") or ":" in service.spec.cluster_ip:
                continue
            fails_over = isinstance(entry.entry, ServiceResolverConfigEntry) and entry.entry.failover
            if (fails_over or not cluster.mesh_services.name(key)) and names.service(*key) == label_of(entry.key):
                addresses[label_of(entry.key)] = service.spec.cluster_ip
    return addresses


def content_of(resource: Resource) -> dict[str, Any]:
    """Return the part of a document that the servers store, so that other changes cause no recompilation."""
    metadata = resource.metadata
    about: dict[str, Any] = {"name": metadata.name, "namespace": metadata.namespace}
    about["creationTimestamp"] = metadata.creation_timestamp
    if annotations := translated_annotations(metadata.annotations):
        about["annotations"] = annotations
    if resource.kind in ("WorkloadEntry", "Server") and metadata.labels:  # Other documents select by them.
        about["labels"] = metadata.labels
    field = "data" if resource.kind == "ConfigMap" else "spec"
    spec = {field: resource.defect or resource.spec} if resource.defect or resource.spec else {}
    return {"metadata": about, "kind": resource.kind, "apiVersion": resource.api_version, **spec}


def is_mesh_document(resource: Resource) -> bool:
    """Return whether a document concerns the mesh.

    For the Gateway API, only the routes and policies for the calls of services do: the rest may be for other
    controllers, and `GatewayBinder.bind` picks ours.
    """
    if not resource.api_version.startswith(GATEWAY_API):
        return resource.kind not in PEERING_KINDS and not linkerd_defaults.is_settings(resource)
    if resource.kind == BACKEND_POLICY:
        return {str(target.get("kind")) for target in list_objects(resource.spec.get("targetRefs"))} == {"ServiceEntry"}
    parents = resource.spec.get("parentRefs")
    return isinstance(parents, list) and all(
        isinstance(to, dict) and to.get("kind") in ("Service", "Server", *EXTERNAL_PARENTS) for to in parents
    )


def reference_to(resource: Resource) -> Reference:
    """Return the reference of a document."""
    group = resource.api_version.rpartition("/")[0]
    return Reference(group, resource.kind, resource.metadata.namespace or "default", resource.metadata.name)
