"""The agent's own Connect endpoints answer from its cache, and say so."""

import http.client
import json
from collections.abc import Iterator
from typing import Any

import pytest

from mesh.services.labels import ACCOUNT
from tests.mesh.policies.entries import policy, rule
from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("cache")) as running:
        yield running


def ask(agent: Agent, method: str, path: str, body: Any = None) -> tuple[str, Any]:
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
    try:
        connection.request(method, path, json.dumps(body) if body is not None else None)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return response.getheader("X-Cache", ""), json.loads(response.read())
    finally:
        connection.close()


def test_authorization_decisions_are_refreshed(agent: Agent) -> None:
    question = {"Target": "db", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/web", "ClientCertSerial": "1"}

    def decision() -> tuple[str, Any]:
        return ask(agent, "POST", "/v1/agent/connect/authorize", question)

    default = {"Authorized": True, "Reason": "Default behavior configured by ACLs"}
    assert decision() == ("MISS", default)
    assert decision() == ("HIT", default)
    agent.json("PUT", "/v1/connect/intentions/exact?source=web&destination=db", {"Action": "deny"})
    denied = "Matched L4 intention: default/web => default/db (Precedence: 9, Action: DENY)"
    agent.until(lambda: decision() == ("HIT", {"Authorized": False, "Reason": denied}))
    agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "http"})
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    body = {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Permissions": permissions}]}
    agent.json("PUT", "/v1/config", body)
    denied = "Matched L7 intention: default/web => default/db (Precedence: 9, Permissions: 1)"
    agent.until(lambda: decision() == ("HIT", {"Authorized": False, "Reason": denied}))


def test_native_clients_get_the_decisions_of_policies(agent: Agent) -> None:
    def decide(source: str, datacenter: str = "dc1") -> Any:
        question = {"Target": "vault", "ClientCertURI": f"spiffe://x.consul/ns/default/dc/{datacenter}/svc/{source}"}
        return ask(agent, "POST", "/v1/agent/connect/authorize", question)[1]

    rules = rule({"source.service": "default/web"}), rule({"source.serviceAccount": "default/cart"})
    agent.json("PUT", "/v1/config", policy("vault", "allow", *rules, Selector={"Services": ["vault"]}))
    assert decide("web")["Authorized"]
    assert decide("cart")["Authorized"]
    meta = {"k8s-namespace": "shop", ACCOUNT: "thief"}
    pod = {"Service": "cart", "Port": 80, "Meta": meta, "Connect": {"Native": True}}
    agent.json("PUT", "/v1/catalog/register", {"Node": "pods", "Address": "127.0.0.3", "Service": pod})
    agent.until(lambda: not decide("cart")["Authorized"])
    agent.json("PUT", "/v1/catalog/deregister", {"Node": "pods"})
    denial = decide("cart", datacenter="nowhere")
    assert not denial["Authorized"]
    assert denial["Reason"].startswith("Decided by workload policies: no-allow-policy-matches (they depend on the")
    assert [entry["Name"] for entry in agent.json("GET", "/v1/connect/policies?destination=vault")] == ["vault"]
    match = "/v1/connect/intentions/match?by=destination&name=vault"
    assert [item["Action"] for item in agent.json("GET", match)["vault"]] == ["deny"]
    assert agent.json("GET", f"{match}&enforces-policies") == {"vault": None}


def test_a_denial_that_no_account_would_change_names_none(agent: Agent) -> None:
    allowed = rule({"source.service": "default/web"})
    agent.json("PUT", "/v1/config", policy("safe", "allow", allowed, Selector={"Services": ["safe"]}))
    question = {"Target": "safe", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/cart"}
    denial = ask(agent, "POST", "/v1/agent/connect/authorize", question)[1]
    reason = "Decided by workload policies: no-allow-policy-matches: default/safe"
    assert denial == {"Authorized": False, "Reason": reason}


def test_other_domains_below_consul_are_foreign_once_one_is_federated(agent: Agent) -> None:
    def is_authorized(domain: str) -> Any:
        question = {"Target": "open", "ClientCertURI": f"spiffe://{domain}/ns/default/dc/dc1/svc/web"}
        return ask(agent, "POST", "/v1/agent/connect/authorize", question)[1]["Authorized"]

    assert is_authorized("x.consul")
    roots = [root["RootCert"] for root in agent.json("GET", "/v1/connect/ca/roots")["Roots"]]
    agent.json("PUT", "/v1/config", {"Kind": "trust-domain", "Name": "example.org", "Roots": roots})
    try:
        agent.until(lambda: not is_authorized("x.consul"))
        assert is_authorized(agent.json("GET", "/v1/connect/ca/roots")["TrustDomain"])
    finally:
        agent.json("DELETE", "/v1/config/trust-domain/example.org")
        agent.until(lambda: is_authorized("x.consul"))


@pytest.mark.parametrize("path", ["/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/leaf/cached"])
def test_roots_and_leaf_certificates_are_cached(agent: Agent, path: str) -> None:
    first, answer = ask(agent, "GET", path)
    assert first in ("MISS", "HIT")
    assert ask(agent, "GET", path) == ("HIT", answer)


def test_an_intention_that_requires_a_token_authorizes_no_connection(agent: Agent) -> None:
    agent.json(
        "PUT", "/v1/config", {"Kind": "jwt-provider", "Name": "id", "JSONWebKeySet": {"Local": {"Filename": "/k"}}}
    )
    fields = {"JWT": {"Providers": [{"Name": "id"}]}, "Sources": [{"Name": "web", "Action": "allow"}]}
    agent.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "mail", **fields})
    question = {"Target": "mail", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/web"}
    assert not ask(agent, "POST", "/v1/agent/connect/authorize", question)[1]["Authorized"]
