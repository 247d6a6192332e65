"""The requests that Nomad makes to its local Consul agent, according to its documentation; no Nomad is needed.

Its client polls the agent every 15 seconds. A workload logs in with a token that Nomad signed, is registered with
its checks and sidecar, gets Envoy's configuration from `consul connect envoy -bootstrap`, and is deregistered at its
end.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.process import Agent, dev_agent, free_ports

ROOT = "11111111-2222-3333-4444-555555555555"
MAPPED = ("nomad_namespace", "nomad_job_id", "nomad_task", "nomad_service")
ALLOCATION = "_nomad-task-5f3a-group-shop-web-http"


def api(agent: Agent, method: str, path: str, body: Any = None, token: str = ROOT) -> Any:
    return agent.json(method, f"{path}{'&' if '?' in path else '?'}token={token}", body)


def set_up(agent: Agent) -> None:
    """What `nomad setup consul` writes."""
    config = {
        "JWTValidationPubKeys": [pem(rsa_key())],
        "JWTSupportedAlgs": ["RS256"],
        "BoundAudiences": ["consul.io"],
        "ClaimMappings": {name: name for name in MAPPED},
    }
    method = {"Name": "nomad-workloads", "Type": "jwt", "TokenLocality": "local", "Config": config}
    api(agent, "PUT", "/v1/acl/auth-method", method)
    api(agent, "PUT", "/v1/acl/policy", {"Name": "nomad-tasks", "Rules": 'key_prefix "" { policy = "read" }'})
    api(agent, "PUT", "/v1/acl/role", {"Name": "nomad-tasks-default", "Policies": [{"Name": "nomad-tasks"}]})
    for kind, name, selector in (
        ("service", "${value.nomad_service}", '"nomad_service" in value'),
        ("role", "nomad-tasks-${value.nomad_namespace}", '"nomad_service" not in value'),
    ):
        rule = {"AuthMethod": "nomad-workloads", "BindType": kind, "BindName": name, "Selector": selector}
        api(agent, "PUT", "/v1/acl/binding-rule", rule)


def log_in(agent: Agent, **claims: str) -> Any:
    identity = usual(aud="consul.io", nomad_namespace="default", nomad_job_id="shop", **claims)
    return agent.json("POST", "/v1/acl/login", {"AuthMethod": "nomad-workloads", "BearerToken": sign(identity)})


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Any:
    tokens = {"initial_management": ROOT, "agent": ROOT, "default": ROOT}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    folder: Path = tmp_path_factory.mktemp("nomad")
    with dev_agent(folder, acl=acl, ports={"grpc": free_ports(1)[0]}) as one:
        one.json("PUT", f"/v1/agent/token/default?token={ROOT}", {"Token": ""})
        set_up(one)
        yield one


def test_the_agent_is_recognised(agent: Agent) -> None:
    found = api(agent, "GET", "/v1/agent/self")
    config, settings = found["Config"], found["DebugConfig"]
    kinds = {"Server": bool, "Version": str, "Revision": str, "NodeName": str, "Datacenter": str}
    assert {name: type(config[name]) for name in kinds} == kinds
    assert (settings["ConnectEnabled"], settings["GRPCPort"]) == (True, agent.ports["grpc"])
    assert type(settings["GRPCTLSPort"]) is int
    assert found["Member"]["Tags"].get("segment", "") == ""


def test_a_workload_gets_an_identity_from_its_token_claims(agent: Agent) -> None:
    service = log_in(agent, nomad_service="web")
    assert (service["ServiceIdentities"], service.get("Roles")) == ([{"ServiceName": "web"}], None)
    task = log_in(agent, nomad_task="server")
    assert [role["Name"] for role in task["Roles"]] == ["nomad-tasks-default"]
    assert not task.get("ServiceIdentities")


def test_a_service_lives_as_long_as_its_allocation(agent: Agent) -> None:
    token = log_in(agent, nomad_service="web")["SecretID"]
    sidecar = {
        "Port": 20001,
        "Proxy": {"Config": {"bind_address": "0.0.0.0", "bind_port": 20001}},
        "Checks": [{"Name": "Connect Sidecar Aliasing", "AliasService": ALLOCATION}],
    }
    service = {"ID": ALLOCATION, "Name": "web", "Port": 80, "Meta": {"external-source": "nomad"}}
    api(agent, "PUT", "/v1/agent/service/register", {**service, "Connect": {"SidecarService": sidecar}}, token)
    check = {"ID": "_nomad-check-1", "Name": "alive", "ServiceID": ALLOCATION, "TTL": "30s"}
    api(agent, "PUT", "/v1/agent/check/register", check, token)
    api(agent, "PUT", "/v1/agent/check/update/_nomad-check-1", {"Status": "passing", "Output": "fine"}, token)
    assert set(api(agent, "GET", "/v1/agent/services")) == {ALLOCATION, f"{ALLOCATION}-sidecar-proxy"}
    assert api(agent, "GET", "/v1/agent/checks")["_nomad-check-1"]["Status"] == "passing"

    words = ("-bootstrap", f"-grpc-addr=127.0.0.1:{agent.ports['grpc']}", f"-sidecar-for={ALLOCATION}")
    made = agent.cli("connect", "envoy", *words, CONSUL_HTTP_TOKEN=token)
    assert made.returncode == 0, made.stderr
    assert json.loads(made.stdout)["node"]["id"] == f"{ALLOCATION}-sidecar-proxy"

    api(agent, "PUT", "/v1/agent/check/deregister/_nomad-check-1", None, token)
    api(agent, "PUT", f"/v1/agent/service/deregister/{ALLOCATION}", None, token)
    api(agent, "POST", "/v1/acl/logout", None, token)
    assert not api(agent, "GET", "/v1/agent/services")
