"""Every HTTP route has a case for the test of default-deny ACLs."""

from __future__ import annotations

import agent.http.server  # noqa: F401  (registers all routes)
from agent.http.routing import ROUTES
from tests.agent.http.api.acl.route_cases import (
    CASES,
)

CSR = {"Datacenter": "dc1"}


def test_every_route_is_in_the_table() -> None:
    known = {(method, route.path) for route in ROUTES.routes() for method in route.handlers}
    assert known == set(CASES), "say in CASES what those without a right get of it"
