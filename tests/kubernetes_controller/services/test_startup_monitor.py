"""Pods that wait for their proxies get an event with the reason."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.pods.container_names import JOIN, WAIT
from kubernetes_controller.services.startup_monitor import (
    CHECK_INTERVAL,
    WARNING_DELAY,
    StartupMonitor,
    waiting_container,
)
from tests.kubernetes_controller.harness import (
    create_context,
    run_in_virtual_time,
    running,
)

RUNNING, ENDED = {"running": {"startedAt": "now"}}, {"terminated": {"exitCode": 0}}


def pod(name: str, phase: str = "Pending", **containers: Any) -> Pod:
    states = [{"name": key.replace("_", "-"), "state": state} for key, state in containers.items()]
    metadata = {"name": name, "namespace": "shop", "uid": name}
    status = {"phase": phase, "initContainerStatuses": states}
    return msgspec.convert({"metadata": metadata, "status": status}, Pod)


@pytest.mark.parametrize(
    ("status", "waiting"),
    [
        (pod("a", lictor_proxy=RUNNING, lictor_wait=RUNNING), WAIT),
        (pod("a", lictor_join=RUNNING), JOIN),
        (pod("a", lictor_proxy=RUNNING, lictor_wait=ENDED, migrate=RUNNING), ""),
        (pod("a", "Running", lictor_proxy=RUNNING), ""),
        (pod("a", lictor_proxy={"waiting": {"reason": "ImagePullBackOff"}}), ""),
    ],
)
def test_only_waiting_for_the_proxy_counts(status: Pod, waiting: str) -> None:
    assert waiting_container(status) == waiting


def test_a_pod_that_waits_for_longer_than_usual_gets_an_event_with_the_reason() -> None:
    events: dict[str, str] = {}

    class Events:
        async def warn(self, kind: str, version: str, about: Metadata, reason: str, text: str) -> None:
            events[about.name] = text

    context = create_context(events=Events())
    obstacles = {"refused": "the servers refuse to register it: no leader"}
    StartupMonitor(context, lambda item: obstacles.get(item.metadata.name, ""))

    def store(item: Pod) -> None:
        context.informers.pods._store(item.metadata.key, item)

    async def run() -> None:
        for item in (pod("refused", lictor_wait=RUNNING), pod("slow", lictor_join=RUNNING), pod("up", "Running")):
            store(item)
        store(again := pod("again", lictor_wait=RUNNING))
        async with running(context.reconciler):
            await asyncio.sleep(WARNING_DELAY - 1)
            assert not events
            store(pod("new", lictor_wait=RUNNING))
            context.informers.pods.emit(again, pod("again", migrate=RUNNING))
            context.informers.pods.emit(pod("again", migrate=RUNNING), again)
            await asyncio.sleep(2)
            assert events.keys() == {"refused", "slow"}
            obstacles["refused"] += " yet"
            await asyncio.sleep(CHECK_INTERVAL)

    run_in_virtual_time(run())
    assert events.keys() == {"refused", "slow"}
    assert events["refused"].endswith("no leader yet")
    assert "`kubectl -n shop logs slow -c lictor-join`" in events["slow"]


@pytest.mark.parametrize(("is_ready", "waiting"), [(False, "lictor-proxy"), (True, "")])
def test_a_proxy_that_is_an_ordinary_container_is_waited_for(is_ready: bool, waiting: str) -> None:
    states = [{"name": "app", "state": RUNNING}, {"name": "lictor-proxy", "state": RUNNING, "ready": is_ready}]
    running = msgspec.convert({"metadata": {}, "status": {"phase": "Running", "containerStatuses": states}}, Pod)
    assert waiting_container(running) == waiting
