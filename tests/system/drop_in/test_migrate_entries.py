"""`migrate check` names the entries whose calls change with the move. Consul itself decides about the statuses."""

import json

import pytest

from tests.mesh.envoy.issuer import issuer
from tests.support.process import LICTOR
from tests.system.drop_in.lab import LabAgent, acl_settings


def list_findings(server):
    """Check a server of either program with lictor's command."""
    program, server.program = server.program, LabAgent.program
    try:
        report = json.loads(server.cli("migrate", "check", "-format=json").stdout)
    finally:
        server.program = program
    return {(row["Level"], row["Subject"]) for row in report["Findings"] if row["Level"] != "unknown"}


def test_calls_that_begin_or_cease_are_named_only_for_consul(lab, program):
    server = lab.start_server(acl=acl_settings(default_policy="allow"))
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    for name, protocol in {"web": "http", "rpc": "grpc", "db": "tcp", "heir": ""}.items():
        server.write_entry("service-defaults", name, Protocol=protocol)
    server.write_entry("api-gateway", "edge", Listeners=[{"Name": "all", "Port": 8080, "Protocol": "http"}])
    routes = {"web": ["web"], "rpc": ["rpc"], "db": ["db"], "heir": ["heir"]}
    for name, services in routes.items():
        rules = [{"Services": [{"Name": service} for service in services]}]
        server.write_entry("http-route", name, Parents=[{"Kind": "api-gateway", "Name": "edge"}], Rules=rules)
    server.until(lambda: all(row["Status"].get("Conditions") for row in server.get("config/http-route")))
    for name, services in {"any": ["*"], "named": ["web"]}.items():
        listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": service} for service in services]}
        server.write_entry("ingress-gateway", name, Listeners=[listener])
    server.put("config", issuer("login")[0])
    sidecar = {"Proxy": {"Config": {"protocol": "tcp"}}}
    server.put("agent/service/register", {"Name": "own", "Port": 1, "Connect": {"SidecarService": sidecar}})
    server.until(lambda: server.get("health/connect/own"))
    for name in ("web", "db", "own", "*"):
        sources, token = [{"Name": "shop", "Action": "allow"}], {"Providers": [{"Name": "login"}]}
        server.write_entry("service-intentions", name, Sources=sources, JWT=token)
    changing = {
        *(("must-change", subject) for subject in ("http-route/rpc", "http-route/heir", "ingress-gateway/any")),
        *(("must-change", f"service-intentions/{name}") for name in ("db", "own", "*")),
        ("differs", "service-intentions/web"),
    }
    assert list_findings(server) == (set() if program == LICTOR else changing)


@pytest.mark.parametrize("level", ["read", "deny"])
def test_a_policy_is_named_if_its_grants_follow_a_rule_without_a_name(lab, level):
    server = lab.start_server(acl=acl_settings())
    server.put("acl/policy", {"Name": "odd", "Rules": f'node {{ policy = "read" }}\nnode "a" {{ policy = "{level}" }}'})
    assert list_findings(server) == ({("must-change", "policy odd")} if level == "read" else set())
