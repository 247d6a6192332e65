"""Finds the workload policies of a proxy, and the settings that result from them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from mesh.services.labels import ACCOUNT, APP_LABELS, KUBERNETES_NAMESPACE, metadata_key, shadow_key
from model.kinds import CONNECT_PROXY, ServiceKind
from model.namespaces import Stored, spelled
from model.structs.catalog import NodeService
from model.structs.workload_policy import LabelRequirement, PolicyEgress, WorkloadPolicyConfigEntry, WorkloadSelector

ANY_POD = "*"
"""The `kubernetes_namespace` that selects the Pods of all of them."""
ALLOW_ANY, REGISTRY_ONLY = "allow-any", "registry-only"
"""Whether calls to destinations that a transparent proxy is not configured for pass, or are refused."""
PERMISSIVE = "permissive"
"""The mode of mutual TLS in which a service accepts plain connections, too."""
EDGE_KINDS = (ServiceKind.INGRESS_GATEWAY, ServiceKind.API_GATEWAY)
"""The gateways that accept calls from outside the mesh."""
_APP_KEYS = tuple(map(metadata_key, APP_LABELS))
_IDENTITY_KEYS = (KUBERNETES_NAMESPACE, ACCOUNT)

Policies = Sequence[WorkloadPolicyConfigEntry]


class Workload(NamedTuple):
    """What selectors see of an instance: its service or gateway, its namespace, and its metadata."""

    name: str
    namespace: Stored = ""
    meta: Mapping[str, str] = {}
    is_gateway: bool = False

    @property
    def kubernetes_namespace(self) -> str:
        """That of its Pod; "" if it is no Pod."""
        return self.meta.get(KUBERNETES_NAMESPACE, "")

    def label(self, name: str) -> str | None:
        """Return the value of a label. Outside Kubernetes, the labels that name an application default to the name."""
        key = metadata_key(name)
        if self.kubernetes_namespace and key not in _IDENTITY_KEYS and shadow_key(key) in self.meta:
            return self.meta[shadow_key(key)]
        return self.meta.get(key, self.name if key in _APP_KEYS and not self.kubernetes_namespace else None)


def workload_of(service: NodeService) -> Workload | None:
    """Return the workload of an instance or of its proxy; None for the gateways that only the mesh calls."""
    if service.kind in EDGE_KINDS:
        return Workload(service.service, service.namespace, service.meta or {}, is_gateway=True)
    if service.kind == CONNECT_PROXY:
        return Workload(service.proxy.destination_service_name, service.namespace, service.meta or {})
    return None if service.kind else Workload(service.service, service.namespace, service.meta or {})


def select(policies: Iterable[WorkloadPolicyConfigEntry], workload: Workload | None) -> list[WorkloadPolicyConfigEntry]:
    """Return the policies that select a workload: the most specific first, then the oldest, as in Istio."""
    if workload is None:
        return []
    selected = (entry for entry in policies if selects(entry, workload))
    return sorted(selected, key=lambda entry: (_rank(entry), entry.create_index, entry.namespace, entry.name))


def _rank(entry: WorkloadPolicyConfigEntry) -> int:
    selector = entry.selector
    if entry.is_default:
        return 4
    if selector.labels or selector.expressions or selector.services or selector.gateways:
        return 1 if selector.all_namespaces else 0
    return 3 if selector.all_namespaces or selector.kubernetes_namespace == ANY_POD else 2


def may_select(entry: WorkloadPolicyConfigEntry, name: str, namespace: Stored) -> bool:
    """Return whether a policy selects some possible instance of a service or gateway."""
    selector = entry.selector
    if entry.namespace != namespace and (entry.namespace or not selector.all_namespaces):
        return False
    names = (*(selector.services or ()), *(selector.gateways or ()))
    return not names or _has_name(names, name) or _lists_host(selector, name, namespace)


def _lists_host(selector: WorkloadSelector, name: str, namespace: Stored) -> bool:
    return any(_has_name(selector.hosts or (), f"{spelled(namespace)}/{item}") for item in (name, "*"))


def selects(entry: WorkloadPolicyConfigEntry, workload: Workload) -> bool:
    """Return whether a policy selects a workload."""
    selector = entry.selector
    if not may_select(entry, workload.name, workload.namespace):
        return False
    is_host = not (workload.kubernetes_namespace or workload.is_gateway)
    if selector.hosts and is_host and _lists_host(selector, workload.name, workload.namespace):
        return True
    if not _selects_kind(selector, workload):
        return False
    wanted, actual = selector.kubernetes_namespace, workload.kubernetes_namespace
    if wanted and not (wanted in (ANY_POD, actual) if actual else workload.is_gateway and selector.gateways):
        return False
    return all(workload.label(name) == value for name, value in (selector.labels or {}).items()) and all(
        meets(requirement, workload.label(requirement.key)) for requirement in selector.expressions or ()
    )


def _selects_kind(selector: WorkloadSelector, workload: Workload) -> bool:
    if selector.services or selector.gateways:
        return _has_name((selector.gateways if workload.is_gateway else selector.services) or (), workload.name)
    return not workload.is_gateway or may_select_gateways(selector)


def may_select_gateways(selector: WorkloadSelector) -> bool:
    """Return whether a selector can match a gateway. One for Pods can, as in Istio; an empty one cannot."""
    if selector.services or selector.gateways:
        return bool(selector.gateways)
    return bool(selector.labels or selector.expressions or selector.kubernetes_namespace)


def _has_name(names: Iterable[str], name: str) -> bool:
    return name.lower() in map(str.lower, names)  # The catalog ignores case, so another spelling is the same service.


def meets(requirement: LabelRequirement, value: str | None) -> bool:
    """Return whether the value of a label, or None without it, meets a requirement."""
    if requirement.operator in ("Exists", "DoesNotExist"):
        return (value is not None) == (requirement.operator == "Exists")
    return (value in (requirement.values or ())) == (requirement.operator == "In")


# The functions below take the result of `select`.


def default_action(policies: Policies) -> str:
    """Return "allow" or "deny" for calls that no policy and no intention decides; "" for the cluster's default."""
    return next((entry.default_action for entry in policies if entry.default_action), "")


def allows_by_default(policies: Policies, default_allow: bool) -> bool:
    """Return whether those calls are allowed, given the cluster's default."""
    return action == "allow" if (action := default_action(policies)) else default_allow


def mutual_tls_mode(policies: Policies, port: int, names: Mapping[str, int] = {}) -> str:
    """Return "strict" or "permissive" for a port number, which may be among the `names`; "" if no policy sets it."""
    skipped_rank = None
    for entry in policies:
        if (settings := entry.mutual_tls) is None or _rank(entry) == skipped_rank:
            continue
        ports = settings.ports or {}
        by_name = (mode for name, mode in ports.items() if port and names.get(name.lower()) == port)
        if mode := ports.get(str(port)) or next(by_name, "") or settings.mode:
            return mode
        if settings.inherit:
            skipped_rank = _rank(entry)
    return ""


def egress(policies: Policies) -> PolicyEgress | None:
    """Return the settings for outgoing calls."""
    return next((entry.egress for entry in policies if entry.egress is not None), None)


def outbound_policy(policies: Policies) -> str:
    """Return `ALLOW_ANY` or `REGISTRY_ONLY`, from the most specific `egress` or else from a default; "" without."""
    sections = (egress(policies), *(entry.egress for entry in policies if entry.is_default))
    return next((item.outbound_policy for item in sections if item is not None and item.outbound_policy), "")


def find_ignored_restriction(policies: Policies) -> tuple[WorkloadPolicyConfigEntry, WorkloadPolicyConfigEntry] | None:
    """Return the policy that leaves the way out of the mesh open, and the one that would have closed it before 0.8."""
    sections = [(entry, entry.egress.outbound_policy) for entry in policies if entry.egress is not None]
    general, mode = next((item for item in sections if item[1]), (None, ""))
    is_ignored = mode == REGISTRY_ONLY != outbound_policy(policies)
    return (sections[0][0], general) if general is not None and is_ignored else None
