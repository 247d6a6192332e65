"""Checks of the type `session`: they pass while their node has a session with a certain name.

That session may depend on the check itself, so the check is made to pass before the session exists.
"""

import msgspec

from model.commands import CommandType
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import HealthCheck
from model.structs.session import Session
from model.structs.txn import TxnCheckOp, TxnOp, TxnRequest
from server.compat.newer_fields import require_known_fields
from server.query.context import Context
from server.query.writes import propose

TYPE = "session"


def require_known_check(context: Context, check: HealthCheck) -> None:
    """Raise RpcError if a server here would drop the name of a check's session."""
    require_known_fields(context, check)


async def update_check(context: Context, check: HealthCheck, passes: bool) -> None:
    """Write the status of a check of this type, if it has changed, unless another writer changes the check."""
    status = PASSING if passes else CRITICAL
    if check.type != TYPE or check.status == status:
        return
    output = f"Session '{check.definition.session_name}' is {'active' if passes else 'not active'}"
    operation = TxnCheckOp(verb="cas", check=msgspec.structs.replace(check, status=status, output=output))
    await propose(context, CommandType.TXN, TxnRequest(datacenter=context.datacenter, ops=[TxnOp(check=operation)]))


def has_session(context: Context, check: HealthCheck) -> bool:
    """Return whether the node of a check has the session that it names, in the check's namespace."""
    sessions, _ = context.fsm.store.sessions.for_node(check.node, namespace=check.namespace)
    return any(session.name == check.definition.session_name for session in sessions)


async def prepare_checks(context: Context, session: Session) -> None:
    """Set to passing the checks that depend on a session that is about to be created."""
    for check in _checks_on(context, session):
        await update_check(context, check, passes=True)


async def restore_checks(context: Context, session: Session) -> None:
    """Undo what `prepare_checks` did for a session that could not be created."""
    for check in _checks_on(context, session):
        await update_check(context, check, has_session(context, check))


def _checks_on(context: Context, session: Session) -> list[HealthCheck]:
    """Return the checks that a session depends on, and which depend on it."""
    store = context.fsm.store
    checks = (
        store.catalog.find_check(session.node, *reference)
        for reference in store.sessions.checks_of(session)
        if reference.namespace == session.namespace
    )
    return [check for check in checks if check and session.name and check.definition.session_name == session.name]
