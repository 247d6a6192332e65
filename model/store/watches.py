"""Watches: a read tracks the topics that it depends on, and is woken when a command has touched one of them."""

import asyncio
from collections.abc import Iterable

from model.store import topics
from model.store.topics import Topic


class Watch:
    """Collects the topics that a read depends on, then fires once when one of them changes."""

    __slots__ = ("_future", "topics")

    def __init__(self) -> None:
        self.topics: set[Topic] = set()
        self._future: asyncio.Future[None] | None = None

    def track(self, *tracked: Topic) -> None:
        """Add topics that the read depends on."""
        self.topics.update(tracked)

    def fire(self) -> None:
        """Wake the waiting read."""
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    async def wait(self, watches: "WatchRegistry", seconds: float) -> bool:
        """Wait for a change; returns False if there was none within `seconds`.

        Must be called in the same iteration of the event loop as the read.
        """
        watches.waiting_reads += 1
        try:
            async with asyncio.timeout(seconds):
                await self.until_fired(watches)
        except TimeoutError:
            return False
        finally:
            watches.waiting_reads -= 1
        return True

    async def until_fired(self, watches: "WatchRegistry") -> None:
        """Wait for a change, however long it takes; it does not count as a waiting read."""
        self._future = asyncio.get_running_loop().create_future()
        watches.add(self)
        try:
            await self._future
        finally:
            watches.discard(self)
            self._future = None


class WatchRegistry:
    """All waiting watches by their topics."""

    def __init__(self) -> None:
        self.records: list[set[Topic]] = []
        """Sets that collect the changed topics."""
        self._by_topic: dict[Topic, dict[Watch, None]] = {}
        """Watches in the order of registration."""
        self._prefixes = 0
        self.cause = topics.EVERYTHING
        """While a watch fires: the touched topic that makes it."""
        self.waiting_reads = 0
        """Number of waiting blocking reads."""

    def add(self, watch: Watch) -> None:
        """Register a watch."""
        for topic in watch.topics:
            self._by_topic.setdefault(topic, {})[watch] = None
            self._prefixes += topic[0] == topics.PREFIX_KIND

    def discard(self, watch: Watch) -> None:
        """Unregister a watch."""
        for topic in watch.topics:
            watches = self._by_topic.get(topic)
            if watches is not None and watch in watches:
                del watches[watch]
                self._prefixes -= topic[0] == topics.PREFIX_KIND
                if not watches:
                    del self._by_topic[topic]

    def fire(self, touched: Iterable[Topic]) -> None:
        """Wake all watches that these topics affect."""
        for record in self.records:
            record.update(touched)
        by_topic = self._by_topic
        if not by_topic:
            return
        for topic in touched:
            self.cause = topic
            for watch in by_topic.get(topic, ()):
                watch.fire()
            if topic[0] == topics.TREE_KIND:
                self._fire_each([tracked for tracked in by_topic if topics.overlaps_tree(tracked, topic)])
            elif self._prefixes and topic[0] == topics.KEY_KIND:
                self._fire_each(filter(by_topic.__contains__, topics.enclosing_prefixes(topic)))

    def _fire_each(self, tracked: Iterable[Topic]) -> None:
        for topic in tracked:
            for watch in self._by_topic.get(topic, ()):
                watch.fire()

    def fire_all(self) -> None:
        """Wake all watches: the whole state was replaced."""
        for record in self.records:
            record.add(topics.EVERYTHING)
        self.cause = topics.EVERYTHING
        self._fire_each(list(self._by_topic))


class ChangesDuringRead:
    """Records the changes made between a read and the moment its watch starts waiting."""

    def __init__(self, watches: WatchRegistry) -> None:
        self._watches = watches
        self._topics: set[Topic] | None = None

    def begin(self) -> None:
        """Start recording: the read sees the state of this iteration of the event loop."""
        self._topics = set()
        self._watches.records.append(self._topics)

    def end(self) -> None:
        """Stop recording: the watch begins to wait in this iteration."""
        if self._topics is not None:
            self._watches.records = [record for record in self._watches.records if record is not self._topics]

    def affects(self, watch: Watch) -> bool:
        """Return whether a recorded change affects `watch`."""
        if not self._topics:
            return False
        if topics.EVERYTHING in self._topics or any(topic[0] == topics.TREE_KIND for topic in self._topics):
            return True
        return not watch.topics.isdisjoint(self._topics) or topics.has_key_below(watch.topics, self._topics)
