"""Explanations of calls between namespaces, in which services have equal names."""

import pytest

from mesh.explain.explain import explain
from mesh.explain.facts import Call
from mesh.explain.findings import Explanation
from model.errors import InvalidNamespace
from model.structs.catalog import PeeredDecisions, PeeringServiceMeta, ServiceConnect, ServiceRef, Upstream
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverRedirect
from tests.mesh.explain.world import NOW, World, problems, said


@pytest.fixture
def world() -> World:
    """`prod/web` and `staging/web` each call `db` in `default`, and `api` in their own namespace."""
    world = World()
    shared = Upstream(destination_name="db", destination_namespace="default", local_bind_port=5432)
    for number, namespace in enumerate(("prod", "staging"), 2):
        world.sidecar(
            f"{namespace}/web", number, upstreams=[shared, Upstream(destination_name="api", local_bind_port=1)]
        )
    world.sidecar("prod/api")
    return world


def between(world: World, source: str, destination: str, namespace: str = "") -> Explanation:
    return explain(Call(ServiceRef(source), ServiceRef(destination)).within(namespace), world, NOW)


def test_an_intention_covers_only_the_namespace_of_its_source(world: World) -> None:
    world.default = False
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "web", "Namespace": "prod", "Action": "allow"}])
    allowed = between(world, "prod/web", "db")
    assert (allowed.works, said(allowed, "allowed").text) == (
        "yes",
        "The intention prod/web → default/db allows the call",
    )
    denied = between(world, "web", "default/db", "staging")
    assert (denied.source, denied.destination, denied.works) == ("staging/web", "db", "no")
    assert said(denied, "default-denies").advice == "Allow it: lictor intention create staging/web default/db"


def test_a_denial_of_all_callers_in_default_is_reported_as_too_narrow(world: World) -> None:
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "*", "Action": "deny"}])
    explanation = between(world, "staging/web", "db")
    finding = said(explanation, "denial-too-narrow")
    assert explanation.works == "yes"
    assert "default/* → default/db" in finding.text and "does not cover staging/web" in finding.text
    assert finding.advice.endswith("lictor intention create -deny '*/*' default/db")
    assert problems(between(world, "client", "db")) == {"intention-denies"}
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "*", "Namespace": "*", "Action": "deny"}])
    assert problems(between(world, "staging/web", "db")) == {"intention-denies"}


def test_an_upstream_without_a_namespace_leads_into_that_of_its_proxy(world: World) -> None:
    assert between(world, "web", "api", "prod").works == "yes"
    assert said(between(world, "web", "api", "staging"), "destination-unknown").text.startswith(
        "No instance of staging/api"
    )
    missing = said(between(world, "staging/web", "prod/api"), "upstream-missing")
    assert missing.text.endswith("does not declare prod/api as an upstream (declared: db, staging/api)")


def test_a_redirect_into_another_namespace_is_followed_to_its_intentions(world: World) -> None:
    redirect = ServiceResolverRedirect(service="api", namespace="prod")
    world.written["service-resolver", "api", "staging"] = ServiceResolverConfigEntry(name="api", redirect=redirect)
    world.write(Kind="service-intentions", Name="api", Namespace="prod", Sources=[{"Name": "web", "Action": "allow"}])
    world.default = False
    explanation = between(world, "web", "api", "staging")
    assert said(explanation, "redirected").text == "Calls to staging/api go to prod/api"
    assert said(explanation, "default-denies").advice.endswith("create staging/web prod/api")


def test_the_command_that_starts_a_proxy_names_its_namespace(world: World) -> None:
    world.state("api-1-sidecar-proxy", running=False)
    assert (
        "-sidecar-for=api-1 -namespace=prod " in said(between(world, "web", "api", "prod"), "proxy-not-running").advice
    )


@pytest.mark.parametrize("name", ["Prod/web", "*/web", "other/prod/web"])
def test_an_invalid_namespace_or_another_partition_is_refused(world: World, name: str) -> None:
    with pytest.raises(InvalidNamespace):
        between(world, name, "db")


@pytest.mark.parametrize(
    ("meta", "expected"),
    [
        (PeeringServiceMeta(), {"peer-without-namespaces"}),
        (PeeringServiceMeta(has_namespaces=True), set()),
        (
            PeeringServiceMeta(
                has_namespaces=True, namespace_decisions=[PeeredDecisions(denied=["*"], source_namespace="*")]
            ),
            {"peer-denies"},
        ),
    ],
)
def test_a_peer_decides_about_the_namespace_of_a_caller(meta: PeeringServiceMeta, expected: set[str]) -> None:
    world = World()
    world.sidecar("db", 2, datacenter="east")
    world.change("db-2-sidecar-proxy", connect=ServiceConnect(peer_meta=meta))
    upstream = Upstream(
        destination_name="db", destination_namespace="default", destination_peer="east", local_bind_port=1
    )
    world.sidecar("prod/web", 3, upstreams=[upstream])
    assert problems(between(world, "prod/web", "db")) & {"peer-without-namespaces", "peer-denies"} == expected


@pytest.mark.parametrize(("source", "destination"), [("prod/web", "gone/db"), ("gone/web", "prod/api")])
def test_a_missing_namespace_is_the_only_finding(
    world: World, monkeypatch: pytest.MonkeyPatch, source: str, destination: str
) -> None:
    monkeypatch.setattr(world, "lacks_namespace", lambda namespace: namespace == "gone")
    explanation = between(world, source, destination)
    assert (explanation.works, problems(explanation)) == ("no", {"namespace-unknown"})
    assert said(explanation, "namespace-unknown").advice.endswith("lictor namespace create -name=gone")


@pytest.mark.parametrize(
    ("denied", "remedy"), [("default", "update -name=prod -default-policy-name="), ("prod", "service identity")]
)
def test_the_remedy_for_a_denied_read_depends_on_its_namespace(world: World, denied: str, remedy: str) -> None:
    problem = f'chain: Permission denied: it lacks permission \'service:read\' on "db" in namespace "{denied}"'
    for proxy_id in world.states:
        if "web" in proxy_id:
            world.state(proxy_id, problems=[problem])
    assert any(remedy in finding.advice for finding in between(world, "prod/web", "db").findings)
