"""ACL settings of a cluster, and requests with its tokens."""

from __future__ import annotations

import json
from typing import Any

from tests.support.process import Agent

ROOT = "10000000-0000-4000-8000-000000000001"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}


def call(agent: Agent, method: str, path: str, body: Any = None, token: str = ROOT) -> tuple[int, bytes]:
    """A request with a token."""
    return agent.request(method, f"{path}{'&' if '?' in path else '?'}token={token}", body)


def good(agent: Agent, method: str, path: str, body: Any = None, token: str = ROOT) -> Any:
    """A request with a token that has to succeed."""
    status, raw = call(agent, method, path, body, token)
    assert status == 200, (method, path, status, raw)
    return json.loads(raw) if raw.strip() else None
