"""The permissions to write code for proxies (`mesh.proxy_code`) in configuration entries and in the catalog."""

from typing import Any

from mesh.policies.selection import may_select_gateways
from mesh.proxy_code import (
    KEY_HOLDING_KINDS,
    Code,
    code_of_entry,
    code_of_proxy,
    is_marked,
    mark_entry,
    require_mesh_write,
    unmark_entry,
)
from mesh.services.central_defaults import defaults_name
from model.feature_gates import RESTRICT_PROXY_CODE
from model.kinds import EntryKind
from model.structs.catalog import NodeService
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import kind_of
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.query.authorizer import Authorizer
from server.state.feature_gates import is_enabled
from server.state.store import Store

_SYNTHETIC_NODE = "synthetic-node"
"""The metadata key that marks nodes for Kubernetes Pods, whose proxies may share one Envoy."""


def authorize_entry_code(store: Store, authz: Authorizer, entry: Any) -> Any:
    """Return an entry as it is stored: marked if it has unprivileged code. Raises RpcError if that is not allowed."""
    if not isinstance(entry, ServiceConfigEntry | WorkloadPolicyConfigEntry):
        return entry  # The only other kind with code always needs mesh:write.
    code = code_of_entry(entry)
    if not code:
        return unmark_entry(entry)
    if authz.allowed("mesh", "write"):
        return entry
    if is_enabled(store, RESTRICT_PROXY_CODE) or _reaches_keys(store, entry):
        require_mesh_write(authz, code)
    stored, _ = store.config_entries.get(kind_of(entry), entry.name, None, entry.namespace)
    is_known = code <= code_of_entry(stored) and not is_marked(stored.meta)
    return entry if is_known else mark_entry(entry)


def _reaches_keys(store: Store, entry: ServiceConfigEntry | WorkloadPolicyConfigEntry) -> bool:
    """Return whether an entry may apply to a gateway that holds other services' keys."""
    if isinstance(entry, WorkloadPolicyConfigEntry):
        return may_select_gateways(entry.selector)
    name, namespace = entry.name, entry.namespace
    return any(
        store.config_entries.get(kind, name, None, namespace)[0] is not None
        or store.catalog.within(namespace).has_instances(kind, name)
        for kind in KEY_HOLDING_KINDS
    )


def require_service_code(store: Store, authz: Authorizer, node: str, service: NodeService) -> None:
    """Raise RpcError unless a token may write the code in a registration of the catalog.

    Agents send their proxies with the central defaults merged in, and again with changes of checks. So code that the
    defaults or the stored instance already have needs no permission.
    """
    code = code_of_proxy(service.proxy)
    if not code or authz.allowed("mesh", "write"):
        return
    row = store.catalog.node(node)
    may_be_shared = row is not None and _SYNTHETIC_NODE in (row.meta or {}) and not is_marked(service.proxy.config)
    is_restricted = may_be_shared or service.kind in KEY_HOLDING_KINDS or is_enabled(store, RESTRICT_PROXY_CODE)
    if is_restricted and (added := code - _find_accepted_code(store, node, service)):
        require_mesh_write(authz, added)


def _find_accepted_code(store: Store, node: str, service: NodeService) -> frozenset[Code]:
    """Return the code that applies to an instance already; marked code counts only if it stays marked."""
    keeps_mark = is_marked(service.proxy.config)
    code = code_of_entry(store.config_entries.get(EntryKind.PROXY_DEFAULTS, "global")[0])
    defaults, _ = store.config_entries.get(EntryKind.SERVICE_DEFAULTS, defaults_name(service), None, service.namespace)
    if defaults is not None and (keeps_mark or not is_marked(defaults.meta)):
        code |= code_of_entry(defaults)
    instance = store.catalog.within(service.namespace).instance(node, service.id)
    if instance is not None and instance.service.kind == service.kind:
        stored = instance.service.proxy
        if keeps_mark or not is_marked(stored.config):
            code |= code_of_proxy(stored)
    return code
