"""Whose token may replace the deleted one of a proxy's registration."""

from typing import Any

from agent.services.local_state import LocalState
from agent.services.proxy_tokens import ProxyTokens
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


def create(token: str = "gone", deleted: tuple[str, ...] = ()) -> tuple[LocalState, Any]:
    nobody: Any = None
    local = LocalState(nobody, Node(node="n"), False)
    register(local, "db", token)
    return local, ProxyTokens(local, deleted)


async def is_gone(token: str) -> bool:
    return token == "gone"


async def test_only_a_token_that_may_write_the_service_takes_over() -> None:
    local, tokens = create()
    for name, token in (("same", "gone"), ("other", "valid")):
        local.put_check(HealthCheck(node="n", check_id=name, service_id="p"), None, token)
    tokens.offer(PROXY, "db", Writes("db"))
    tokens.offer(PROXY, "web", Writes("web"))
    await tokens.replace_deleted(is_gone)
    assert local.service_token(PROXY) == local.check_token(ScopedID("same", "")) == "db"
    assert local.check_token(ScopedID("other", "")) == "valid"


async def test_a_valid_token_stays() -> None:
    local, tokens = create("valid")
    tokens.offer(PROXY, "db", Writes("db"))
    await tokens.replace_deleted(is_gone)
    assert local.service_token(PROXY) == "valid"


async def test_an_offer_holds_neither_for_another_service_nor_after_the_deletion_of_its_namespace() -> None:
    for deleted, service in (((), "web"), (("",), "db")):
        local, tokens = create(deleted=deleted)
        tokens.offer(PROXY, "db", Writes("db"))
        register(local, service, "gone")
        await tokens.replace_deleted(is_gone)
        assert local.service_token(PROXY) == "gone"
