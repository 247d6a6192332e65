"""When the reconciler does the work of a part, in virtual time."""

import asyncio
import functools
import itertools
import logging

import pytest

from eventloop.tasks import Tasks
from http_client.api.protocol import ApiError
from kubernetes_controller.client import reconciler as module
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.client.reconciler import KubernetesReconciler, ReconcileError, WorkQueue, retry
from kubernetes_controller.client.signal import Signal
from tests.kubernetes_controller.harness import run_in_virtual_time, running


def in_virtual_time(test):
    @functools.wraps(test)
    def run(*args, **fixtures):
        run_in_virtual_time(test(*args, **fixtures))

    return run


@pytest.fixture
def reconciler(monkeypatch):
    monkeypatch.setattr("random.uniform", max)
    return KubernetesReconciler()


def now():
    return round(asyncio.get_running_loop().time(), 3)


class Work:
    """Takes `seconds`, and raises the next of its `errors` unless that is None."""

    def __init__(self, seconds=0, errors=()):
        self._seconds, self._errors = seconds, iter(errors)
        self.keys, self.times = [], []

    async def __call__(self, key=None):
        self.keys.append(key)
        self.times.append(now())
        await asyncio.sleep(self._seconds)
        if error := next(self._errors, None):
            raise error
        return "result"

    @property
    def pauses(self):
        return [round(later - earlier, 3) for earlier, later in itertools.pairwise(self.times)]


def store(pods, name, version="1", created=""):
    pod = Pod(Metadata(name, resource_version=version, creation_timestamp=created)) if version else None
    pods._store(("", name), pod)


AWAY = ApiError("no leader")


@in_virtual_time
async def test_a_key_is_reconciled_once_for_many_changes_and_again_for_one_in_progress(reconciler):
    queue = reconciler.add("working", work := Work(10))
    queue.add_all("aba")
    async with running(reconciler):
        await asyncio.sleep(1)
        queue.add_all("aac")
        await asyncio.sleep(100)
    assert list(zip(work.keys, work.times, strict=True)) == [("a", 0), ("b", 0), ("c", 1), ("a", 10)]


@in_virtual_time
async def test_concurrency_is_limited(reconciler):
    reconciler.add("working", work := Work(10)).add_all(range(WorkQueue.concurrency + 1))
    async with running(reconciler):
        await asyncio.sleep(100)
    assert work.times == [0] * WorkQueue.concurrency + [10]


@in_virtual_time
async def test_the_backoff_of_a_key_grows_to_a_limit_and_ends_with_a_success(reconciler):
    queue = reconciler.add("working", work := Work(errors=[*[AWAY] * 10, None, AWAY]))
    queue.add("a")
    async with running(reconciler):
        await asyncio.sleep(1)
        assert (queue.error("a"), queue.is_done("a"), queue.idle.is_set()) == ("no leader", False, True)
        await queue.wait_until_done("a")
        assert not queue.error("a")
        queue.add("a")
        await asyncio.sleep(100)
    assert work.pauses == [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 30, 30, 0, 0.2]


@in_virtual_time
async def test_a_change_ends_a_delay_and_a_second_delay_does_not_replace_it(reconciler):
    queue = reconciler.add("working", work := Work())
    async with running(reconciler):
        for key in "abc":
            queue.add_after(key, 10)
        await asyncio.sleep(1)
        queue.add("a")
        queue.add_after("b", 5)
        queue.cancel_delay("c")
        await asyncio.sleep(100)
    assert (work.keys, work.times) == (["a", "b"], [1, 10])


@in_virtual_time
async def test_work_waits_for_all_first_lists_and_then_for_each_step(reconciler):
    first, second, seen = Informer(None, "", Pod), Informer(None, "", Pod), []
    steps = Work(1, [AWAY]), Work(1)
    queue = reconciler.add("working", work := Work(), after=steps)
    for informer in (first, second):
        queue.watch(informer, lambda before, after: seen.append((after.metadata.name, now())))
    queue.add("key")
    async with running(reconciler):
        for name, informer in (("a", first), ("b", second)):
            await asyncio.sleep(10)
            store(informer, name)
            informer.synced.set()
        await queue.started.wait()
        await queue.idle.wait()
    assert seen == [("a", 20), ("b", 20)]
    assert (steps[0].times, steps[1].times, work.times) == ([20, 21.2], [22.2], [23.2])


@in_virtual_time
async def test_a_queue_is_idle_only_once_it_runs_and_has_tried_every_key(reconciler):
    queue = reconciler.add("working", Work(10), after=[Work(5)])
    async with running(reconciler):
        await queue.idle.wait()
        assert now() == 5
        queue.add("a")
        await asyncio.sleep(1)
        queue.add("b")
        await queue.idle.wait()
        assert now() == 16


@in_virtual_time
async def test_a_handler_gets_present_objects_oldest_first_and_then_each_change_once(monkeypatch):
    monkeypatch.setattr("kubernetes_controller.client.signal.checkpoint", lambda: asyncio.sleep(1))
    pods, seen = Informer(None, "", Pod), []
    for name, created in (("a", "2"), ("b", "1"), ("c", "3")):
        store(pods, name, created=created)

    def handle(*change):
        seen.append(tuple(pod and pod.metadata.name + pod.metadata.resource_version for pod in change))

    asyncio.get_running_loop().call_later(1.5, lambda: (store(pods, "c", "2"), store(pods, "a", None)))
    async with pods.subscribe(handle):
        assert seen == [(None, "b1"), (None, "a1"), (None, "c1"), ("c1", "c2"), ("a1", None)]
        store(pods, "d")
    store(pods, "e")
    assert seen[5:] == [(None, "d1")]


@in_virtual_time
async def test_a_failing_handler_keeps_no_change_from_others(caplog):
    signal, seen = Signal[int](), []
    async with signal.subscribe(lambda number: 1 / number), signal.subscribe(seen.append):
        signal.emit(0)
    assert seen == [0] and "ZeroDivisionError" in caplog.text


@in_virtual_time
async def test_triggers_are_debounced_and_filtered(reconciler):
    job, signal = reconciler.add_singleton("working", work := Work(5), debounce=1), Signal[bool]()
    job.trigger_on(signal, when=lambda matters: matters)
    async with running(reconciler):
        for when, matters in ((10, False), (20, True), (20.5, True), (30, True), (32, True)):
            asyncio.get_running_loop().call_at(when, signal.emit, matters)
        await asyncio.sleep(1000)
    assert (work.times, job.triggers) == ([1, 21, 31, 37], 4)


@in_virtual_time
async def test_a_resync_follows_each_success_unless_a_trigger_comes_first(reconciler):
    job = reconciler.add_singleton("working", work := Work(1), resync=60)
    async with running(reconciler):
        await asyncio.sleep(100)
        job.trigger()
        await asyncio.sleep(100)
    assert (work.times, job.triggers) == ([0, 61, 100, 161], 1)


@pytest.mark.parametrize(("options", "longest"), [({}, [3, 3]), ({"max_backoff": 5}, [3.2, 5])])
@in_virtual_time
async def test_a_failed_singleton_is_retried_before_its_resync(reconciler, options, longest):
    reconciler.add_singleton("working", work := Work(errors=[AWAY] * 6), resync=60, **options)
    async with running(reconciler):
        await asyncio.sleep(100)
    assert work.pauses == [0.2, 0.4, 0.8, 1.6, *longest, 60]


@in_virtual_time
async def test_failures_are_logged_when_they_are_new_and_then_rarely(caplog):
    errors = [*[AWAY] * module.LOG_EVERY, ReconcileError("refused"), KeyError("bug")]
    with caplog.at_level(logging.WARNING):
        assert await retry("starting", Work(errors=errors)) == "result"
    logged = [(item.getMessage().partition(";")[0], bool(item.exc_info)) for item in caplog.records]
    assert logged == [*[("starting: no leader", False)] * 2, ("starting: refused", False), ("starting: 'bug'", True)]


@in_virtual_time
async def test_a_task_beside_the_queues_is_restarted_after_a_failure(reconciler):
    reconciler.keep("watching", work := Work(errors=[AWAY]))
    async with Tasks() as tasks:
        tasks.start(reconciler.run())
        await asyncio.sleep(100)
    assert len(work.times) == 2


@in_virtual_time
async def test_all_work_and_all_subscriptions_end_with_the_reconciler(reconciler):
    job, signal = reconciler.add_singleton("working", work := Work(10), resync=0), Signal[()]()
    job.trigger_on(signal)
    async with running(reconciler):
        await asyncio.sleep(5)
    signal.emit()
    await asyncio.sleep(100)
    assert (work.times, job.triggers, len(asyncio.all_tasks())) == ([0], 0, 1)
