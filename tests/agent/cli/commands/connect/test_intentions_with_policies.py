"""No command about intentions reports success while a policy decides otherwise, whatever document it is from."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.mesh.policies.entries import policy, rule
from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("policies")) as running:
        yield running


def document(version: str, kind: str, name: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, "spec": spec}


def istio(name: str, **spec: Any) -> list[dict[str, Any]]:
    rules = [{"from": [{"source": {"principals": ["cluster.local/ns/default/sa/web"]}}]}]
    selector = {"matchLabels": {"app": name}}
    return [document("security.istio.io/v1", "AuthorizationPolicy", name, selector=selector, rules=rules, **spec)]


def linkerd(name: str) -> list[dict[str, Any]]:
    target = {"group": "policy.linkerd.io", "kind": "Server", "name": name}
    callers = [{"kind": "ServiceAccount", "name": "web"}]
    spec = {"targetRef": target, "requiredAuthenticationRefs": callers}
    return [
        document("policy.linkerd.io/v1beta3", "Server", name, podSelector={"matchLabels": {"app": name}}, port=80),
        document("policy.linkerd.io/v1alpha1", "AuthorizationPolicy", name, **spec),
    ]


def smi(name: str) -> list[dict[str, Any]]:
    spec = {"destination": {"name": name}, "sources": [{"name": "web"}]}
    return [document("access.smi-spec.io/v1alpha3", "TrafficTarget", name, **spec)]


def consul(name: str) -> list[dict[str, Any]]:
    sources = [{"name": "web", "action": "allow"}, {"name": "*", "action": "deny"}]
    spec = {"destination": {"name": name}, "sources": sources}
    return [document("consul.hashicorp.com/v1alpha1", "ServiceIntentions", name, **spec)]


def write(agent: Agent, name: str, documents: list[dict[str, Any]]) -> None:
    agent.json("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80, "Connect": {"SidecarService": {}}})
    agent.until(lambda: agent.json("GET", f"/v1/catalog/connect/{name}"))
    result = agent.json("PUT", "/v1/config-documents", {"Documents": [{"Document": item} for item in documents]})
    assert result["Written"], result


def expect(agent: Agent, source: str, name: str, is_allowed: bool) -> None:
    assert (
        agent.json("GET", f"/v1/connect/intentions/check?source={source}&destination={name}")["Allowed"] == is_allowed
    )
    body = {"Target": name, "ClientCertURI": f"spiffe://x.consul/ns/default/dc/dc1/svc/{source}"}
    agent.until(lambda: agent.json("POST", "/v1/agent/connect/authorize", body)["Authorized"] == is_allowed)


@pytest.mark.parametrize("compose", [istio, linkerd, smi, consul])
def test_a_deletion_locks_the_caller_out_even_if_it_or_the_document_is_repeated(agent: Agent, compose: Any) -> None:
    name = compose.__name__
    write(agent, name, compose(name))
    expect(agent, "web", name, True)
    expect(agent, "other", name, False)
    for _ in range(2):
        assert agent.json("DELETE", f"/v1/connect/intentions/exact?source=web&destination={name}") is True
        expect(agent, "web", name, False)
    write(agent, name, compose(name))
    expect(agent, "web", name, False)


def test_the_command_says_how_to_undo_a_lockout(agent: Agent) -> None:
    write(agent, "undone", istio("undone"))
    assert "intention delete -unlock 'web' 'undone'" in agent.cli("intention", "delete", "web", "undone").stderr
    for _ in range(2):
        assert "let web call undone" in agent.cli("intention", "delete", "-unlock", "web", "undone").stderr
        expect(agent, "web", "undone", True)


def test_a_caller_that_no_policy_admits_gets_no_denial(agent: Agent) -> None:
    write(agent, "unchanged", istio("unchanged"))
    agent.json("DELETE", "/v1/connect/intentions/exact?source=other&destination=unchanged")
    assert agent.request("GET", "/v1/config/service-intentions/unchanged")[0] == 404


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_deleting_an_own_intention_leaves_the_decision_to_the_policy(agent: Agent, action: str) -> None:
    write(agent, action, istio(action))
    agent.json("PUT", f"/v1/connect/intentions/exact?source=web&destination={action}", {"Action": action})
    done = agent.cli("intention", "delete", "web", action)
    assert done.returncode == 0 and f"{action}.default.authorizationpolicy" in done.stderr
    expect(agent, "web", action, True)


@pytest.mark.parametrize("source", ["web", "*"])
def test_a_deletion_without_effect_on_another_policy_is_refused(agent: Agent, source: str) -> None:
    callers = rule({"source.service": "default/*"})
    agent.json("PUT", "/v1/config", policy("by-hand", "allow", callers, Selector={"Services": ["manual"]}))
    done = agent.cli("intention", "delete", source, "manual")
    assert done.returncode == 1 and "the workload-policy by-hand lets" in done.stderr


@pytest.mark.parametrize("pair", [("web", "*"), ("*", "starred"), ("*", "*")])
def test_a_deletion_with_a_wildcard_is_refused_while_a_policy_admits(agent: Agent, pair: tuple[str, str]) -> None:
    write(agent, "starred", istio("starred"))
    for flags in ([], ["-dry-run"]):
        done = agent.cli("intention", "delete", *flags, *pair)
        assert (done.returncode, done.stdout) == (1, "") and "the workload-policy" in done.stderr
    assert agent.request("DELETE", "/v1/connect/intentions/exact?source={}&destination={}".format(*pair))[0] == 409
    expect(agent, "web", "starred", True)


def test_a_deletion_with_a_wildcard_ignores_policies_for_other_services(agent: Agent) -> None:
    write(agent, "elsewhere", istio("elsewhere"))
    done = agent.cli("intention", "delete", "*", "unselected")
    assert (done.returncode, done.stdout) == (0, "There is no such intention; nothing was deleted.\n")


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_unlocking_leaves_an_intention_that_was_made_by_hand(agent: Agent, action: str) -> None:
    name = f"own-{action}"
    path = f"/v1/connect/intentions/exact?source=web&destination={name}"
    assert "nothing to unlock" in agent.cli("intention", "delete", "-unlock", "web", name).stdout
    agent.cli("intention", "create", f"-{action}", "web", name)
    for arguments in (["web", name], [agent.json("GET", path)["ID"]], ["-dry-run", "web", name]):
        done = agent.cli("intention", "delete", "-unlock", *arguments)
        assert done.returncode == 1 and "nothing to unlock" in done.stderr
    assert agent.request("DELETE", f"{path}&unlock")[0] == 409
    assert agent.json("GET", path)["Action"] == action


def test_authorize_knows_the_ports_of_instances_on_other_agents(agent: Agent) -> None:
    def authorize(source: str) -> Any:
        body = {"Target": "remote", "ClientCertURI": f"spiffe://x.consul/ns/default/dc/dc1/svc/{source}"}
        return agent.json("POST", "/v1/agent/connect/authorize", body)

    def register(port: int) -> None:
        service = {"ID": f"remote-{port}", "Service": "remote", "Port": port, "Connect": {"Native": True}}
        agent.json("PUT", "/v1/catalog/register", {"Node": "far", "Address": "127.0.0.3", "Service": service})

    agent.json("PUT", "/v1/config-documents", {"Documents": [{"Document": item} for item in linkerd("remote")]})
    agent.json("PUT", "/v1/connect/intentions/exact?source=web&destination=*", {"Action": "deny"})
    try:
        unknown = authorize("web")
        assert not unknown["Authorized"] and "port is not known" in unknown["Reason"]
        register(80)
        agent.until(lambda: authorize("web")["Authorized"])
        assert "allowed by default/remote" in authorize("web")["Reason"]
        assert not authorize("other")["Authorized"] and "default/remote" in authorize("other")["Reason"]
        register(81)
        agent.until(lambda: not authorize("web")["Authorized"])
    finally:
        agent.json("PUT", "/v1/catalog/deregister", {"Node": "far"})
        agent.json("DELETE", "/v1/connect/intentions/exact?source=web&destination=*")


def test_a_dry_run_says_what_the_deletion_would_do(agent: Agent) -> None:
    write(agent, "tried", istio("tried"))
    done = agent.cli("intention", "delete", "-dry-run", "web", "tried")
    assert done.returncode == 0 and "web would be locked out of tried" in done.stderr
    expect(agent, "web", "tried", True)
    assert "nothing would be deleted" in agent.cli("intention", "delete", "-dry-run", "other", "tried").stderr
    agent.cli("intention", "delete", "web", "tried")
    assert "would stay locked out" in agent.cli("intention", "delete", "-dry-run", "web", "tried").stderr
    assert agent.cli("intention", "delete", "-dry-run", "-unlock", "web", "tried").returncode == 0
    expect(agent, "web", "tried", False)


def test_a_lockout_is_reported_as_one_and_kept_only_while_a_policy_needs_it(agent: Agent, tmp_path: Any) -> None:
    write(agent, "told", istio("told"))
    (path := tmp_path / "policy.json").write_text(json.dumps(istio("told")[0]))
    assert agent.cli("intention", "delete", "web", "told").stdout.startswith("web is now locked out of told")
    assert agent.cli("intention", "delete", "web", "told").stdout.startswith("web stays locked out of told")
    assert "intention delete -unlock 'web' 'told'" in agent.cli("config", "write", str(path)).stderr
    assert "intention delete -unlock web told" in agent.cli("explain", "web", "told").stdout
    assert agent.cli("config", "delete", f"-filename={path}").returncode == 0
    assert agent.cli("intention", "delete", "web", "told").stdout == "Intention deleted.\n"
    assert agent.request("GET", "/v1/config/service-intentions/told")[0] == 404


@pytest.mark.parametrize(("source", "output"), [("web", "Allowed\n"), ("other", "Denied\n")])
def test_a_check_names_the_policy(agent: Agent, source: str, output: str) -> None:
    write(agent, "checked", istio("checked"))
    done = agent.cli("intention", "check", source, "checked")
    assert done.stdout == output and "checked.default.authorizationpolicy" in done.stderr


@pytest.mark.parametrize(
    "line",
    [
        "intention get web barred",
        "intention delete web barred",
        "intention match barred",
        "config read -kind=service-intentions -name=barred",
        "config delete -kind=service-intentions -name=barred",
        "intention create -replace web barred",
    ],
)
def test_commands_name_a_policy_that_denies(agent: Agent, line: str) -> None:
    write(agent, "barred", istio("barred", action="DENY"))
    assert "barred.default.authorizationpolicy" in agent.cli(*line.split()).stderr
    expect(agent, "web", "barred", False)


def test_intentions_that_a_policy_overrides_are_written_with_a_warning(agent: Agent, tmp_path: Any) -> None:
    write(agent, "wide", istio("wide"))
    assert "refuse calls from * to wide: wide.default" in agent.cli("intention", "create", "*", "wide").stderr
    agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "wide", "Protocol": "http"})
    sources = [{"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}]
    (path := tmp_path / "entry.json").write_text(
        json.dumps({"Kind": "service-intentions", "Name": "wide", "Sources": sources})
    )
    assert "wide.default.authorizationpolicy" in agent.cli("config", "write", str(path)).stderr
    assert "workload policies also decide" in agent.cli("intention", "list").stderr
    findings = agent.json("GET", "/v1/internal/ui/check")["Findings"]
    assert any("lets web call wide regardless" in item["Text"] for item in findings if item["Subject"] == "policies")
