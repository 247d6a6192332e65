"""A namespace is not ignored just because an agent has yet to learn that they are enabled."""

from types import SimpleNamespace
from typing import Any

import pytest

from agent.http.tenants import confirm_tenants


@pytest.mark.parametrize(("enabled", "expected"), [(True, "shop"), (False, "")])
async def test_the_leader_decides_whether_a_named_namespace_counts(enabled: bool, expected: str) -> None:
    async def confirm() -> bool:
        return enabled

    agent = SimpleNamespace(namespaces=SimpleNamespace(confirm=confirm))
    request: Any = SimpleNamespace(agent=agent, namespace="", headers={}, param={"ns": "shop"}.get)
    await confirm_tenants(request)
    assert request.namespace == expected
