"""Pods that wait for their proxies get an event with the reason."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import msgspec
import pytest

from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.pods.injection import JOIN, WAIT
from kubernetes_controller.services.startup_monitor import WARNING_DELAY, StartupMonitor, waiting_container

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

    pods = [pod("refused", lictor_wait=RUNNING), pod("slow", lictor_join=RUNNING), pod("up", "Running")]
    obstacles = {"refused": "the servers refuse to register it: no leader"}
    monitor = StartupMonitor(
        cast(Informer[Pod], pods), cast(EventRecorder, Events()), lambda item: obstacles.get(item.metadata.name, "")
    )

    async def run() -> None:
        await monitor.check(100)
        pods.append(pod("new", lictor_wait=RUNNING))
        await monitor.check(99 + WARNING_DELAY)
        assert not events
        await monitor.check(100 + WARNING_DELAY)

    asyncio.run(run())
    assert events.keys() == {"refused", "slow"}
    assert events["refused"].endswith("no leader")
    assert "`kubectl -n shop logs slow -c lictor-join`" in events["slow"]


@pytest.mark.parametrize(("is_ready", "waiting"), [(False, "lictor-proxy"), (True, "")])
def test_a_proxy_that_is_an_ordinary_container_is_waited_for(is_ready: bool, waiting: str) -> None:
    states = [{"name": "app", "state": RUNNING}, {"name": "lictor-proxy", "state": RUNNING, "ready": is_ready}]
    running = msgspec.convert({"metadata": {}, "status": {"phase": "Running", "containerStatuses": states}}, Pod)
    assert waiting_container(running) == waiting
