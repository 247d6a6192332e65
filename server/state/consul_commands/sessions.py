"""Consul's commands for sessions, and the keys and queries that depend on them. Their IDs are kept in lower case."""

from msgspec.structs import replace

from kv.sessions import check_ids_of
from model.structs.kv import KVSRequest
from model.structs.queries import PreparedQueryRequest
from model.structs.session import SessionRequest
from server.state.consul_commands.catalog import with_check_spellings
from server.state.query_templates import check_expressions
from server.state.store import Store


def change_key(store: Store, index: int, request: KVSRequest) -> object:
    """Write, lock or delete keys. Raises RpcError."""
    entry = replace(request.dir_ent, session=request.dir_ent.session.lower())
    return store.kv.apply(index, replace(request, dir_ent=entry))


def change_session(store: Store, index: int, request: SessionRequest) -> str:
    """Create or destroy a session. Raises RpcError."""
    session = request.session
    check_ids = [store.catalog.spell_check_id(session.node, check_id) for check_id in check_ids_of(session)]
    session = with_check_spellings(session, check_ids)
    return store.sessions.apply(index, replace(request, session=replace(session, id=session.id.lower())))


def change_query(store: Store, index: int, request: PreparedQueryRequest) -> None:
    """Write or delete a prepared query. Raises RpcError."""
    if (query := request.query) is not None:
        query = replace(query, id=query.id.lower(), session=query.session.lower())
        request = replace(request, query=query, has_expressions=request.op != "delete" and check_expressions(query))
    store.queries.apply(index, request)
