"""The modules that register endpoints when they are imported."""

from importlib import import_module

_MODULES = {
    "acl": (
        "admission",
        "auth_methods",
        "auto_config",
        "auto_encrypt",
        "host_status",
        "invitations",
        "login",
        "login_holds",
        "policies",
        "removals",
        "roles",
        "tokens",
    ),
    "discovery": ("catalog", "coordinate", "health", "internal", "missing_names", "prepared_query"),
    "kv": ("history", "keys", "sessions", "txn"),
    "membership": ("calls",),
    "mesh": (
        "config_documents",
        "config_entries",
        "connect_ca",
        "discovery_chain",
        "federation_states",
        "intentions",
        "manual_entries",
        "policy_warnings",
        "proxy_statuses",
        "root_rotation",
        "spiffe",
        "topology",
        "trust_export",
        "upstreams",
        "virtual_ips",
    ),
    "namespaces": ("definitions", "obstacles", "status"),
    "operator": (
        "backups",
        "expiries",
        "feature_gates",
        "generations",
        "keyring",
        "load",
        "recovery",
        "retention",
        "servers",
        "status",
        "takeover",
        "usage",
    ),
    "peering": ("exports", "peers"),
    "traffic": ("changes", "queries", "reports"),
}


def load_endpoints() -> None:
    """Register all endpoints with the query path."""
    for package, modules in _MODULES.items():
        for module in modules:
            import_module(f"server.endpoints.{package}.{module}")
