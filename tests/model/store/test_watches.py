"""Which changes wake a watch, while it waits and while its read still runs."""

import pytest

from model.store import topics
from model.store.topics import Topic
from model.store.watches import ChangesDuringRead, WatchRegistry
from tests.server.state.helpers import NotingWatch

CASES = [
    (topics.key("a/b"), topics.key("a/b"), True),
    (topics.key("a/b"), topics.key("a/bc"), False),
    (topics.prefix("a/"), topics.key("a/b"), True),
    (topics.prefix("a/b"), topics.key("a/b"), True),
    (topics.prefix(""), topics.key("a/b"), True),
    (topics.prefix("a/b"), topics.key("a/"), False),
    (topics.prefix("a"), topics.session("a"), False),
    (topics.key("a/b"), topics.tree("a/"), True),
    (topics.prefix("a/b/"), topics.tree("a/"), True),
    (topics.prefix("a"), topics.tree("a/"), True),
]
OUTSIDE_THE_TREE = [topics.key("a"), topics.prefix("b"), topics.session("a/b"), topics.SESSIONS]


def watch_on(topic: Topic) -> NotingWatch:
    watch = NotingWatch()
    watch.track(topic)
    return watch


@pytest.mark.parametrize(
    ("tracked", "touched", "wakes"), [*CASES, *((topic, topics.tree("a/"), False) for topic in OUTSIDE_THE_TREE)]
)
def test_only_changes_of_what_it_read_wake_a_waiting_watch(tracked: Topic, touched: Topic, wakes: bool) -> None:
    registry, watch = WatchRegistry(), watch_on(tracked)
    registry.add(watch)
    registry.fire({touched})
    assert watch.count == wakes


@pytest.mark.parametrize(("tracked", "touched", "affects"), CASES)
def test_changes_during_a_read_are_not_missed(tracked: Topic, touched: Topic, affects: bool) -> None:
    registry = WatchRegistry()
    changes = ChangesDuringRead(registry)
    changes.begin()
    registry.fire({touched})
    changes.end()
    assert changes.affects(watch_on(tracked)) == affects
