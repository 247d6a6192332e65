"""Every path that the newest Go clients request has a route, or a reason why it has none."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import agent.http.server  # noqa: F401  (registers all routes)
from agent.http.routing import ROUTES
from tests.support.tools import need_program
from tests.system.clients.fetch import fetch, run

MODULES = {
    "github.com/hashicorp/consul/api@v1.34.5": "h1:QpMhHZyfYsOsIu5n5QA7TQTLabM4OQJEbKi3pXXnw7U=",
    "github.com/hashicorp/consul/api/v2@v2.0.0": "h1:FBzxiwnP8kJoHL2ByDUSvaItbc7jF7LxZLTnHtO75wA=",
}
"""The clients, and the checksums of their code."""
_ENTERPRISE = "Consul Enterprise only"
_LEGACY = "the access control of before Consul 1.4; Consul 1.11 removed it"
_PROFILES = "profiles and traces are the Go runtime's own"
WITHOUT_ROUTE = {
    **dict.fromkeys(("/v1/operator/area", "/v1/operator/area/"), _ENTERPRISE),
    **dict.fromkeys(("/v1/operator/audit-hash", "/v1/operator/license", "/v1/operator/utilization"), _ENTERPRISE),
    **dict.fromkeys(("/v1/acl/create", "/v1/acl/update", "/v1/acl/destroy/", "/v1/acl/clone/"), _LEGACY),
    **dict.fromkeys(("/v1/acl/info/", "/v1/acl/list"), _LEGACY),
    **dict.fromkeys((f"/debug/pprof/{name}" for name in ("", "goroutine", "heap", "profile", "trace")), _PROFILES),
}
"""The paths without a route, each with its reason."""
_PATH = re.compile(r'(?:newRequest\("([A-Z]+)", )?(?:fmt\.Sprintf\()?"(/(?:v1|debug)/[^"%]*)')
"""A path in the client's code up to its first variable part, and the method if it is beside it."""


def requests_in(folder: Path) -> Iterator[tuple[str, str]]:
    """Yield method ("": any) and path of all requests in a module's code."""
    for file in folder.rglob("*.go"):
        if not file.name.endswith("_test.go"):
            yield from _PATH.findall(file.read_text())


def has_route(method: str, path: str) -> bool:
    """Return whether a path, or one that begins with it, has a route for the method."""
    match = ROUTES.find(path)
    routes = [match[0]] if match is not None else [route for route in ROUTES.routes() if route.path.startswith(path)]
    return any(not method or method in route.handlers for route in routes)


@pytest.mark.parametrize("module", MODULES)
def test_the_newest_client_finds_its_routes(tmp_path: Path, module: str) -> None:
    go, environment = need_program("go"), {"GOTOOLCHAIN": "local", "GOFLAGS": ""}
    (tmp_path / "go.mod").write_text("module routes\n")
    fetch((go, "mod", "download", module), tmp_path, **environment)
    found = json.loads(run((go, "mod", "download", "-json", module), tmp_path, environment, 60).stdout)
    assert found["Sum"] == MODULES[module]
    requests = set(requests_in(Path(found["Dir"])))
    assert len(requests) > 150
    assert {path for method, path in requests if not has_route(method, path)} == WITHOUT_ROUTE.keys()
