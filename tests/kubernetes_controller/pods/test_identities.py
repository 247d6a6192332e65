"""Which namespace owns each service, even if others create accounts of the same name."""

from __future__ import annotations

import asyncio

from kubernetes_controller.pods.identities import ServiceGrant, binding_rule, parse_grant
from model.structs.acl import ACLBindingRule
from server.acl.login.binding import compute_bindings
from server.acl.login.identity import Identity, KubernetesFields
from server.acl.login.identity import ServiceAccount as Fields
from tests.kubernetes_controller.pods.fakes import Servers, made


def test_a_service_belongs_to_the_namespace_that_had_it_first() -> None:
    async def run() -> None:
        servers = Servers()
        identities = made(servers, "shop", "evil")
        assert identities.claim_problem("shop", "web") == ""
        assert identities.claim_problem("evil", "web") == "that is a service of the namespace 'shop'"
        assert identities.claim_problem("evil", "Web") and not identities.claim_problem("evil", "web", False)
        await identities.write_grants()
        # The next leader learns this from the servers, even while none of these Pods is running.
        identities = made(servers, "shop", "evil")
        await identities.refresh()
        assert identities.claim_problem("evil", "web")
        assert [identities.owner_of("web", one) for one in ("evil", "shop", "lictor")] == ["shop", "", ""]
        servers.tokens = {"kept by somebody": "web", "other": "api"}
        await made(servers, "evil", unheard=("shop",)).refresh()
        assert servers.rules and len(servers.tokens) == 2
        identities = made(servers, "evil")
        await identities.refresh()
        assert not servers.rules and not identities.claim_problem("evil", "web")
        assert servers.tokens == {"other": "api"}

    asyncio.run(run())


def test_the_servers_do_not_grant_the_service_to_another_namespace() -> None:
    rule = binding_rule("kubernetes", ServiceGrant("shop", "web", "web"))
    written = ACLBindingRule(bind_type=rule["BindType"], bind_name=rule["BindName"], selector=rule["Selector"])

    def given(namespace: str, name: str) -> list[str]:
        fields = KubernetesFields(service_account=Fields(namespace, name, "uid"))
        return [one.name for one in compute_bindings([written], Identity(fields, {}))]

    assert (given("shop", "web"), given("evil", "web"), given("shop", "api")) == (["web"], [], [])


def test_operators_may_give_a_service_to_several_namespaces() -> None:
    async def run() -> None:
        by_hand = {
            "AuthMethod": "kubernetes",
            "BindType": "service",
            "BindName": "web",
            "Selector": "serviceaccount.namespace==staging and serviceaccount.name==web",
        }
        identities = made(
            Servers(binding_rule("kubernetes", ServiceGrant("shop", "web", "web")), by_hand), "shop", "staging"
        )
        await identities.refresh()
        assert not identities.claim_problem("shop", "web") and not identities.claim_problem("staging", "web")
        assert identities.claim_problem("evil", "web")

    asyncio.run(run())


def test_a_grant_applies_to_one_account() -> None:
    assert parse_grant({**binding_rule("x", ServiceGrant("a", "b", "c")), "ID": "1"}) == ServiceGrant("a", "b", "c")
    about = {"BindType": "service", "BindName": "web"}
    assert parse_grant({**about, "Selector": ""}) is None
    assert parse_grant({**about, "Selector": "serviceaccount.name==web"}) is None
    assert parse_grant({**binding_rule("x", ServiceGrant("a", "b", "c")), "BindType": "role"}) is None


def test_reserved_service_names_cannot_be_claimed() -> None:
    names = made(Servers(), "shop", "evil")
    assert names.claim_problem("shop", "web") == ""
    assert "reserved for proxies" in names.claim_problem("evil", "web-sidecar-proxy")
    assert "namespace 'lictor'" in names.claim_problem("evil", "consul")
    assert "must begin and end" in names.claim_problem("evil", "_a"), "its rule would be refused forever"
    said_of = ("Web", "web-sidecar-proxy", "consul", "*", "free")
    assert [names.owner_of(one, "evil") for one in said_of] == ["shop", "shop", "lictor", "lictor", ""]


def test_the_first_of_two_clusters_to_assign_a_name_wins() -> None:
    async def run() -> None:
        servers = Servers()
        names = made(servers, "shop")
        assert names.claim_problem("shop", "web") == ""
        await names.write_grants()
        assert not await names.refresh()
        servers.rules["web"]["CreateIndex"] = 9
        servers.rules["there"] = {
            **binding_rule("there", ServiceGrant("other", "web", "web")),
            "ID": "there",
            "CreateIndex": 8,
        }
        assert await names.refresh()
        assert servers.rules.keys() == {"there"} and "namespace 'other'" in names.claim_problem("shop", "web")

    asyncio.run(run())


def test_an_operators_grant_stays_even_before_its_namespace_exists() -> None:
    async def run() -> None:
        servers = Servers(
            {**binding_rule("kubernetes", ServiceGrant("staging", "web", "web")), "Description": "by hand"}
        )
        await made(servers, "shop").refresh()
        assert servers.rules

    asyncio.run(run())
