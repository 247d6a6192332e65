"""Whose token may replace the useless one of a proxy's registration."""

from types import SimpleNamespace
from typing import Any

import pytest

from agent.services.local_state import LocalState
from agent.services.proxy_tokens import ProxyTokens
from model.errors import ACLNotFound, RpcError
from model.scoped_ids import ScopedID
from model.structs.catalog import ConnectProxyConfig, HealthCheck, Node, NodeService

PROXY = ScopedID("p", "")


class Writes:
    def __init__(self, service: str) -> None:
        self.service = service

    def within(self, namespace: str) -> "Writes":
        return self

    def allowed(self, *question: str) -> bool:
        return question == ("service", "write", self.service)


def register(local: LocalState, service: str, token: str) -> None:
    proxy = ConnectProxyConfig(destination_service_name=service)
    local.put_service(NodeService(kind="connect-proxy", id="p", service="p", proxy=proxy), token)


def create(token: str = "gone", deleted: tuple[str, ...] = (), is_refused: bool = False) -> tuple[LocalState, Any]:
    no_tokens: Any = SimpleNamespace(registration_token=lambda from_file: "")
    local = LocalState(no_tokens, Node(node="n"), False)
    register(local, "db", token)
    return local, ProxyTokens(local, deleted, resolve, lambda _: is_refused)


async def resolve(token: str) -> Any:
    if token == "gone":
        raise ACLNotFound
    if token == "unknown":
        raise RpcError("No known Consul servers")
    return Writes("db" if token == "valid" else "")


async def test_only_a_token_that_may_write_the_service_takes_over() -> None:
    local, tokens = create()
    for name, token in (("same", "gone"), ("other", "valid")):
        local.put_check(HealthCheck(node="n", check_id=name, service_id="p"), None, token)
    tokens.offer(PROXY, "db", Writes("db"))
    tokens.offer(PROXY, "web", Writes("web"))
    await tokens.replace_useless()
    assert local.service_token(PROXY) == local.check_token(ScopedID("same", "")) == "db"
    assert local.check_token(ScopedID("other", "")) == "valid"


@pytest.mark.parametrize(
    ("token", "is_refused", "stays"),
    [("valid", False, True), ("unknown", False, True), ("emptied", False, False), ("valid", True, False)],
)
async def test_a_token_stays_unless_it_is_known_to_lack_rights(token: str, is_refused: bool, stays: bool) -> None:
    local, tokens = create(token, is_refused=is_refused)
    tokens.offer(PROXY, "db", Writes("db"))
    await tokens.replace_useless()
    assert local.service_token(PROXY) == (token if stays else "db")


@pytest.mark.parametrize("is_refused", [False, True])
async def test_the_anonymous_token_is_replaced_only_once_it_has_stopped_working(is_refused: bool) -> None:
    local, tokens = create("", is_refused=is_refused)
    tokens.offer(PROXY, "db", Writes("db"))
    await tokens.replace_useless()
    assert local.service_token(PROXY) == ("db" if is_refused else "")


async def test_an_offer_holds_neither_for_another_service_nor_after_the_deletion_of_its_namespace() -> None:
    for deleted, service in (((), "web"), (("",), "db")):
        local, tokens = create(deleted=deleted)
        tokens.offer(PROXY, "db", Writes("db"))
        register(local, service, "gone")
        await tokens.replace_useless()
        assert local.service_token(PROXY) == "gone"
