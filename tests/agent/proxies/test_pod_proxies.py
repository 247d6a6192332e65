"""The proxies of a node's Pods in one Envoy: none gets more than its own token allows, none holds up others."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from agent.proxies import pod_proxies as module
from agent.proxies.pod_proxies import PodProxiesStream, PodSnapshotSource
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.xds_stream import _match_owners
from eventloop.timeouts import Timeouts
from mesh import naming, pod_proxies
from mesh.envoy.delta.stream import DeltaStream
from mesh.pod_proxies import Network, PodProxy
from mesh.signatures import Signer
from model.errors import ACLNotFound, NoLeader, RpcError
from model.scoped_ids import ScopedID
from tests.mesh.snapshot.world import World


class Tokens:
    """Each token is valid for the service of the same name."""

    def __init__(self) -> None:
        self.deleted: set[str] = set()
        self.error: RpcError | None = None

    async def authorizer(self, secret: str) -> Any:
        if self.error is not None:
            raise self.error
        if secret in self.deleted:
            raise ACLNotFound()

        def within(namespace: str) -> Any:
            def allowed(kind: str, access: str, name: str) -> bool:
                return str(ScopedID(name, namespace)) == secret

            return SimpleNamespace(allowed=allowed)

        return SimpleNamespace(within=within, allowed_some_anywhere=lambda *_: True)


class Node:
    """The Pods `shop` and `web` of a node, as the catalog has them."""

    def __init__(self) -> None:
        self.kept = {name: ProxySnapshotHandle() for name in ("shop", "web")}
        self.services: dict[str, None] = dict.fromkeys(self.kept)
        self.changes = 0
        snapshots: Any = SimpleNamespace(
            track=lambda key: contextlib.nullcontext(self.kept.setdefault(key, ProxySnapshotHandle()))
        )
        catalogued: Any = SimpleNamespace(
            track=lambda node, proxy_id, *_: contextlib.nullcontext(str(proxy_id)),
            authorize=lambda *_: None,
            is_granted=lambda *_: False,
            services=self.services,
            has_synced=lambda key: True,
        )
        self.proxies = PodSnapshotSource(snapshots, catalogued, self.changed)

    def changed(self) -> None:
        self.changes += 1

    def shown(self) -> list[str] | None:
        """The proxies that Envoy should run."""
        nobody: Any = None
        found = self.proxies.snapshots(nobody)
        return list(found) if found is not None else None


def pod(name: str, token: str = "") -> PodProxy:
    return PodProxy(name, "n1-virtual", token or name, Network(f"/run/netns/{name}"))


async def test_each_proxy_gets_only_what_its_own_token_allows() -> None:
    node, tokens, world = Node(), Tokens(), World()
    node.proxies.declare([pod("web", token="shop"), pod("shop")])
    assert node.shown() is None, "nobody has judged them"
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() is None, "an Envoy that runs already would lose what it has"
    for name, kept in node.kept.items():
        kept.update(await world.compose(await world.sidecar(name)))
    assert node.shown() == ["shop"]
    tokens.deleted.add("shop")
    before = node.changes
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() == [] and node.changes > before


async def test_pods_with_one_id_in_two_namespaces_each_need_a_token_of_their_own() -> None:
    node, tokens, world = Node(), Tokens(), World()
    await world.create_namespaces("prod", "staging")
    pods = [
        pod("web"),
        *(msgspec.structs.replace(pod("web", "prod/web"), namespace=name) for name in ("prod", "staging")),
    ]
    assert pod_proxies.decode_message(pod_proxies.encode_proxies(pods)) == pods
    assert b"namespace" not in pod_proxies.encode_proxies(pods[:1])
    node.proxies.declare(pods)
    await node.proxies.recheck_tokens(tokens)
    for name, kept in node.kept.items():
        kept.update(await world.compose(await world.sidecar(name)))
    assert node.shown() == ["default/prod/web", "web"]


async def test_a_terminating_pod_keeps_running_and_an_unknown_one_blocks_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node, tokens, world = Node(), Tokens(), World()
    node.kept["web"].update(await world.compose(await world.sidecar("web")))
    node.proxies.declare([pod("web"), pod("shop"), pod("gone")])
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() is None, "what `shop` is to be is on its way"
    monkeypatch.setattr(module, "START_TIMEOUT", -1.0)
    assert node.shown() == ["web"]
    del node.services["web"]
    node.kept["web"].update(None)
    assert node.shown() == ["web"]
    node.proxies.declare([pod("shop")])
    assert node.shown() == []


async def test_an_envoy_loses_nothing_when_a_server_has_not_caught_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "START_TIMEOUT", -1.0)
    node, tokens, world = Node(), Tokens(), World()
    node.proxies.declare([pod("web"), pod("shop")])
    tokens.error = NoLeader()
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() is None, "one that begins would take the place of one that serves"
    tokens.error = None
    tokens.deleted.add("shop")  # Or not known yet.
    await node.proxies.recheck_tokens(tokens)
    node.kept["web"].update(await world.compose(await world.sidecar("web")))
    assert node.shown() == ["web"] and node.proxies.undecided == {"shop"}
    tokens.deleted.clear()
    node.kept["shop"].update(await world.compose(await world.sidecar("shop")))
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() == ["shop", "web"] and not node.proxies.undecided
    tokens.deleted.add("shop")
    await node.proxies.recheck_tokens(tokens)
    assert node.shown() == ["web"] and node.proxies.undecided == {"shop"}, "a restore may have taken its token"


async def test_a_pod_cannot_displace_another_by_claiming_its_name() -> None:
    node, tokens, world = Node(), Tokens(), World()
    node.kept["web"].update(await world.compose(await world.sidecar("web")))
    evil = PodProxy("web", "n1-virtual", "shop", Network("/run/netns/evil"))
    for declared in ([pod("web"), evil], [evil, pod("web")]):
        node.proxies.declare(declared)
        await node.proxies.recheck_tokens(tokens)
        assert node.shown() == ["web"] and node.proxies.networks["web"].path == "/run/netns/web"


async def test_changes_to_many_pods_are_batched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DEBOUNCE", 0.0)
    served: list[PodProxiesStream] = []
    node: Any = SimpleNamespace(
        snapshots=None,
        catalogued=None,
        tokens=Tokens(),
        schedule=served.append,
        streams=set[PodProxiesStream](),
        remote_streams=set[PodProxiesStream](),
        ack_timeouts=Timeouts(60, served.append),
    )
    call: Any = None
    stream = PodProxiesStream(node, call)
    for declared in ([pod("web")], [pod("web"), pod("shop")]):
        stream.on_message(pod_proxies.encode_proxies(declared))
    assert not served
    async with asyncio.timeout(60):
        while not served:
            await asyncio.sleep(0)
    assert served == [stream]
    stream.on_close()


def test_an_undecided_pod_keeps_only_its_own_resources():
    history = pytest.importorskip("mesh.envoy.retention.history", reason="needs the extra `envoy`")
    chains = history.ChainHistory(DeltaStream("a"), Signer(b"key"))
    is_undecided = _match_owners(["web"], chains)
    names = (naming.owned_name(naming.owner_name(name), "public_listener") for name in ("web", "shop"))
    assert list(map(is_undecided, names)) == [True, False]


DEEP = b'P[{"x":' + b"[" * 100_000


@pytest.mark.parametrize("message", [b"", b"X", b"P{", b'P[{"proxy_id": 1}]', b"P" + b"[" * 100_000, DEEP])
def test_malformed_input_is_rejected(message: bytes) -> None:
    with pytest.raises(ValueError):
        pod_proxies.decode_message(message)


def test_relay_messages_are_parsed_and_their_tokens_hidden() -> None:
    assert pod_proxies.decode_message(pod_proxies.wrap_envoy_message(b"anything")) == b"anything"
    assert pod_proxies.decode_message(pod_proxies.encode_proxies([pod("web", "secret")])) == [pod("web", "secret")]
    assert "secret" not in repr(pod("web", "secret"))
    elsewhere = msgspec.structs.replace(pod("web"), node="n2-virtual")
    with pytest.raises(ValueError, match="more than one node"):
        pod_proxies.decode_message(pod_proxies.encode_proxies([pod("web"), elsewhere]))
