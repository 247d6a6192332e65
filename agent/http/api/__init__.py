"""The handlers of the HTTP API, in one package for each feature. `agent.http.routing` shows how to write one."""

from importlib import import_module

TAGS = {
    "agent.http.api.acl.auth_methods": "acl_methods",
    "agent.http.api.acl.cluster": "cluster",
    "agent.http.api.acl.management": "acl",
    "agent.http.api.acl.templates": "acl_templates",
    "agent.http.api.agent.checks": "agent_checks",
    "agent.http.api.agent.control": "agent_self",
    "agent.http.api.agent.health": "agent_health",
    "agent.http.api.agent.metrics": "metrics",
    "agent.http.api.agent.monitor": "monitor",
    "agent.http.api.agent.services": "agent_services",
    "agent.http.api.agent.token": "agent_token",
    "agent.http.api.discovery.catalog": "catalog",
    "agent.http.api.discovery.events": "events",
    "agent.http.api.discovery.prepared_queries": "query",
    "agent.http.api.kv.history": "kv_history",
    "agent.http.api.kv.keys": "kv",
    "agent.http.api.kv.sessions": "session",
    "agent.http.api.mesh.config_documents": "config_documents",
    "agent.http.api.mesh.config_entries": "config_entries",
    "agent.http.api.mesh.connect": "connect",
    "agent.http.api.mesh.discovery_chain": "discovery_chain",
    "agent.http.api.mesh.intentions": "intentions",
    "agent.http.api.mesh.peering": "peering",
    "agent.http.api.mesh.proxies": "connect",
    "agent.http.api.mesh.proxy_traffic": "proxy_traffic",
    "agent.http.api.mesh.root_rotation": "connect",
    "agent.http.api.mesh.spiffe": "spiffe",
    "agent.http.api.mesh.tap": "tap",
    "agent.http.api.operator.keyring": "keyring",
    "agent.http.api.operator.namespaces": "namespaces",
    "agent.http.api.operator.servers": "operator",
    "agent.http.api.operator.snapshot": "snapshot",
    "agent.http.api.traffic.changes": "changes",
    "agent.http.api.traffic.stats": "traffic",
    "agent.http.api.traffic.intentions": "traffic_intentions",
    "agent.http.api.ui.catalog": "internal",
    "agent.http.api.ui.change_stream": "following",
    "agent.http.api.ui.checkup": "checkup",
    "agent.http.api.ui.explain": "explaining",
    "agent.http.api.ui.load": "load",
    "agent.http.api.ui.login_codes": "login_codes",
    "agent.http.api.ui.metrics_proxy": "metrics_proxy",
    "agent.http.api.ui.text_check": "text_check",
    "agent.http.openapi": "openapi",
}
"""The modules that register routes, with the OpenAPI tag of each. Tags are part of operation IDs: never change one."""


def load_routes() -> None:
    """Register all routes in `agent.http.routing.ROUTES`."""
    for module in TAGS:
        import_module(module)
