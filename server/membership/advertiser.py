"""Keeps those of a server's gossip tags up to date that follow its state: namespaces and the generation."""

from collections.abc import Callable

from gossip.consul import GENERATION_TAG, NAMESPACES_TAG, VOUCHED_TAG, ServerInfo, generation_tags
from gossip.driver import Gossip
from model.generations import FIRST, KnownGenerations
from model.store import topics
from model.store.watches import Watch
from server.fsm import Fsm
from server.raft.driver import RaftNode
from server.state.generation import read_generation, to_generation

_CHANGING_TAGS = (NAMESPACES_TAG, GENERATION_TAG, VOUCHED_TAG)


class TagAdvertiser:
    """`generations` is None unless hosts join by invitation; `list_servers` returns those of the default pool."""

    def __init__(
        self,
        fsm: Fsm,
        raft: RaftNode,
        generations: KnownGenerations | None,
        list_servers: Callable[[], list[ServerInfo]],
    ) -> None:
        self._fsm = fsm
        self._raft = raft
        self._generations = generations
        self._list_servers = list_servers
        self._had_state = not raft.is_new

    def follow_state(self, watch: Watch | None = None) -> None:
        """Take the generation from the state. A server without data has none until it has caught up."""
        if self._generations is not None:
            row = read_generation(self._fsm.store, watch)
            if row.number != FIRST or self._had_state or self._raft.has_caught_up:
                self._generations.set_own(to_generation(row))

    def compose_generation_tags(self) -> dict[str, str]:
        """Return the tags for all pools."""
        own = self._generations.own if self._generations is not None else None
        if own is None:
            return {}
        tagged = {info.id for info in self._list_servers() if info.generation is not None} | {self._raft.id}
        return generation_tags(own, [server.id for server in self._raft.servers if server.id not in tagged])

    async def run(self, lan_pools: list[Gossip], wan: Gossip | None) -> None:
        """Change the tags of these pools, until cancelled. A restore may disable namespaces."""
        while True:
            watch, store = Watch(), self._fsm.store
            watch.track(topics.READY_SERVERS)
            store.namespaces.get("", watch)
            self.follow_state(watch)
            tags = self.compose_generation_tags()
            for pool in lan_pools:
                _update_tags(pool, tags | ({NAMESPACES_TAG: "1"} if store.namespaces.enabled else {}))
            if wan is not None:
                _update_tags(wan, tags)
            await watch.until_fired(store.watches)


def _update_tags(pool: Gossip, tags: dict[str, str]) -> None:
    current = pool.tags
    wanted = {key: value for key, value in current.items() if key not in _CHANGING_TAGS} | tags
    if wanted != current:
        pool.set_tags(wanted)
