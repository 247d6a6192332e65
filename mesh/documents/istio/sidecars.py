"""Translates Sidecar: what the transparent proxies of some Pods are configured for, and whether other calls pass."""

from collections.abc import Iterator

from mesh import naming
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.added_labels import PodMatch, list_matches
from mesh.documents.names import ISTIO_ROOT, catalog_service
from mesh.entries.external_hosts import covers, is_host_name
from mesh.policies.selection import ALLOW_ANY, ANY_POD, REGISTRY_ONLY
from model.kinds import EntryKind
from model.namespaces import DEFAULT_NAMESPACE, spelled, stored
from model.structs.workload_policy import PolicyEgress, WorkloadPolicyConfigEntry, WorkloadSelector

_MODES = {"ALLOW_ANY": ALLOW_ANY, "REGISTRY_ONLY": REGISTRY_ONLY}
_SERVICES = "svc.cluster.local"
_NOTHING = "~*/*"


def translate_sidecar(document: Document, draft: Draft) -> None:
    spec, (_, _, namespace, name) = document.spec(), document.reference
    selector = spec.object("workloadSelector")
    labels = selector.mapping("labels") if selector is not None else {}
    is_default = namespace == ISTIO_ROOT and not labels
    services, external = list[str](), list[str]()
    listeners = spec.objects("egress")
    for listener in listeners:
        if listener.peek("captureMode") in ("DEFAULT", "IPTABLES"):
            listener.ignore("captureMode")
        listener.report_unsupported("has no counterpart: the hosts are reached at all their ports", "port")
        for sign, owner, host in _read_hosts(listener):
            owner = namespace if owner == "." and not is_default else owner
            external.append(f"{sign}{owner}/{host}")
            services += (sign + pattern for pattern in _service_patterns(draft, owner, host, excludes=bool(sign)))
    egress = PolicyEgress(
        external_hosts=list(dict.fromkeys(external)) or None,
        hosts=list(dict.fromkeys(services)) or ([_NOTHING] if listeners else None),
        outbound_policy=_read_outbound_policy(spec),
    )
    matches = list_matches(document, "spec.workloadSelector.labels", labels, only_restricts=False)
    for number, match in enumerate(matches, 1):
        entry = WorkloadPolicyConfigEntry(
            kind=EntryKind.WORKLOAD_POLICY,
            name=f"sidecar.{name}.{namespace}" if number == 1 else f"sidecar-{number}.{name}.{namespace}",
            namespace="" if is_default else stored(draft.names.namespace(namespace)),
            selector=_select(draft, namespace, match),
            egress=egress,
        )
        draft.add(document, entry)


def _select(draft: Draft, namespace: str, match: PodMatch) -> WorkloadSelector:
    in_kubernetes = draft.names.in_kubernetes
    labels, expressions = dict(match.labels) or None, list(match.expressions) or None
    if namespace == ISTIO_ROOT and not (labels or expressions):
        return WorkloadSelector(all_namespaces=True, kubernetes_namespace=ANY_POD if in_kubernetes else "")
    if in_kubernetes:
        return WorkloadSelector(kubernetes_namespace=namespace, labels=labels, expressions=expressions)
    if labels or expressions or namespace == DEFAULT_NAMESPACE:
        return WorkloadSelector(labels=labels, expressions=expressions)
    return WorkloadSelector(all_namespaces=True, kubernetes_namespace=namespace)  # Only Pods have that namespace.


def add_outbound_default(document: Document, draft: Draft, settings: Fields) -> None:
    """Add the outbound policy in the settings of the mesh, which any Sidecar overrides."""
    if _read_outbound_policy(settings) == REGISTRY_ONLY:
        entry = WorkloadPolicyConfigEntry(
            kind=EntryKind.WORKLOAD_POLICY,
            name=f"outbound.{document.reference.name}.{document.reference.kind.lower()}",
            selector=_select(draft, ISTIO_ROOT, PodMatch({})),
            is_default=True,
            egress=PolicyEgress(outbound_policy=REGISTRY_ONLY),
        )
        draft.add(document, entry)


def _read_outbound_policy(fields: Fields) -> str:
    policy = fields.object("outboundTrafficPolicy")
    mode = _MODES.get(policy.string("mode", "REGISTRY_ONLY")) if policy is not None else ""
    if mode is None:
        raise fields.refuse("outboundTrafficPolicy.mode", f"must be {' or '.join(_MODES)}")
    return mode


def _read_hosts(listener: Fields) -> Iterator[tuple[str, str, str]]:
    """Yield for each host `~` if it is excluded, its namespace, and its name."""
    hosts = listener.strings("hosts")
    if not hosts:
        raise listener.refuse("hosts", "is required")
    for number, text in enumerate(hosts):
        namespace, _, host = text.lower().removeprefix("~").partition("/")
        namespace = namespace or "*" * text.startswith("~")
        if not (namespace in ("*", ".") or is_host_name(namespace)) or not (
            host == "*" or is_host_name(host.removeprefix("*."))
        ):
            raise listener.refuse(f"hosts[{number}]", "must be NAMESPACE/HOST")
        yield "~" * text.startswith("~"), namespace, host


def _service_patterns(draft: Draft, owner: str, host: str, excludes: bool) -> Iterator[str]:
    """Yield the patterns, with lictor's namespaces and names, for the Services of a namespace that a host covers."""
    if label := catalog_service(host):  # It names its namespace itself.
        service, within = naming.split_label(label)
        yield f"{spelled(within)}/{service}"
        return
    name, namespace = "*", owner
    if not covers(host, f"*.{_SERVICES}"):
        name, _, rest = host.partition(".")
        namespace, _, domain = rest.partition(".")
        if domain != _SERVICES or owner not in ("*", ".", namespace):
            return
    if namespace in ("*", "."):
        yield f"{namespace}/*"
        return
    target = draft.names.namespace(namespace)
    if name != "*":
        labels = [draft.names.service(namespace, name)]
    elif not draft.names.in_kubernetes:  # Those of hosts are all in `default`, and Pods may be mirrored.
        labels = [naming.service_label("*", stored(namespace)), *([] if excludes else ["*"])]
    elif draft.names.is_mirrored(namespace):
        labels = [naming.service_label("*", target)]
    else:  # Its services are among those of other namespaces.
        labels = list(draft.names.inside(namespace) or ())
    for service, within in map(naming.split_label, labels):
        yield f"{spelled(within)}/{service}"
