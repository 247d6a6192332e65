"""The printed manifests are correct and contain no secrets."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from kubernetes_controller.manifests import manifests
from kubernetes_controller.manifests.values import Values
from tests.support.process import Agent


def objects(**values: Any) -> dict[tuple[str, str], Any]:
    found = list(yaml.safe_load_all(manifests(Values(**values))))
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


@pytest.mark.parametrize(("expected", "ready"), [(1, True), (2, False)])
def test_a_server_is_ready_once_there_is_a_leader(tmp_path: Path, expected: int, ready: bool) -> None:
    (container,) = objects()["StatefulSet", "lictor-server"]["spec"]["template"]["spec"]["containers"]
    path = container["readinessProbe"]["httpGet"]["path"]
    access = {"enabled": True, "default_policy": "deny"}
    words = ["-server", f"-bootstrap-expect={expected}", f"-data-dir={tmp_path / 'data'}"]
    agent = Agent(tmp_path / "agent", words, {"acl": access})
    agent.start()
    try:
        agent.until(lambda: agent.request("GET", "/v1/status/peers")[0] == 200)
        if ready:
            agent.until(lambda: agent.request("GET", path)[0] == 200)
        else:
            assert agent.request("GET", path) == (503, b"No cluster leader")
    finally:
        agent.stop()
