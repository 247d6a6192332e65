"""A check of the type `session` passes while its node has a session with a certain name."""

import pytest

from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.catalog import HealthCheck, HealthCheckDefinition
from model.structs.session import Session
from server.leader.session_checks import SessionChecks
from server.query.context import ServerMember
from tests.server.endpoints.fake import FakeServer


async def register(server: FakeServer) -> None:
    definition = HealthCheckDefinition(session_name="monitor")
    check = HealthCheck(node="a", check_id="c", status="critical", type="session", definition=definition)
    await server.call("Catalog.Register", node="a", address="10.0.0.1", check=check)


def status(server: FakeServer) -> str:
    check = server.store.catalog.check("a", "c")
    assert check is not None
    return check.status


async def test_a_check_follows_a_session_that_depends_on_it() -> None:
    server = FakeServer()
    await register(server)
    checks = SessionChecks(server)
    for name in ("other", ""):
        with pytest.raises(RpcError, match="Check 'c' is in critical state"):
            await server.call("Session.Apply", op="create", session=Session(node="a", name=name, node_checks=["c"]))
    created = await server.call(
        "Session.Apply", op="create", session=Session(node="a", name="monitor", node_checks=["c"])
    )
    await checks.update_all()
    assert status(server) == "passing" and created in server.store.sessions.rows
    await server.call("Session.Apply", op="destroy", session=Session(id=created))
    await checks.update_all()
    assert status(server) == "critical"
    await server.call("Session.Apply", op="create", session=Session(node="a", name="monitor"))
    await checks.update_all()
    assert status(server) == "passing"


async def test_a_session_that_cannot_be_created_leaves_the_check_as_it_was() -> None:
    server = FakeServer()
    await register(server)
    with pytest.raises(RpcError, match="Missing check 'missing'"):
        await server.call(
            "Session.Apply", op="create", session=Session(node="a", name="monitor", node_checks=["c", "missing"])
        )
    assert status(server) == "critical"


async def test_session_checks_require_upgraded_servers() -> None:
    server = FakeServer()
    server.members = [ServerMember("id-2", "old", "127.0.0.1:8300", "alive", log_format=LogFormat.RELEASE_0_3)]
    with pytest.raises(RpcError, match="checks of the type session need newer servers: upgrade old first"):
        await register(server)
