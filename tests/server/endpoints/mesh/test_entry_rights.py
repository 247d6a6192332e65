"""Who may see and write which configuration entries."""

import pytest

from server.endpoints.mesh.entry_rights import can_read
from tests.server.endpoints.acl_server import acl_server


@pytest.mark.parametrize(
    ("rules", "seen"),
    [
        ("", ("mesh", "proxy-defaults")),
        (
            'service "web" { policy = "read" }',
            ("mesh", "proxy-defaults", "service-defaults", "service-intentions"),
        ),
        (
            'service "web" { policy = "write" intentions = "deny" }',
            ("jwt-provider", "mesh", "proxy-defaults", "service-defaults"),
        ),
        ('service "other" { policy = "write" }', ("jwt-provider", "mesh", "proxy-defaults")),
        ('mesh = "read"', ("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults")),
        ('operator = "read"', ("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults")),
    ],
)
async def test_rules_determine_which_kinds_are_readable(rules: str, seen: tuple[str, ...]) -> None:
    server = await acl_server()
    await server.policy("one", rules)
    authorizer = server.acl.authorizer((await server.token("one")).secret_id)
    kinds = (
        *("exported-services", "http-route", "jwt-provider", "mesh", "proxy-defaults"),
        *("service-defaults", "service-intentions"),
    )
    assert tuple(kind for kind in kinds if can_read(authorizer, kind, "web")) == seen
