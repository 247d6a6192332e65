"""ACL: begins and ends the hold on an auth method; see `server.state.login_holds`."""

from model.errors import RpcError
from model.names import AclName
from model.store.watches import Watch
from model.structs.login_holds import IndexedLoginHold, LoginHold, LoginHoldQuery, LoginHoldRequest
from server.endpoints.acl.validation import check_logins_enabled
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import serialize_writes, write_metadata
from server.state.acl import check_uuid
from server.state.login_holds import RELEASED, find_hold, hold_key

MAX_METHOD_NAME = 128


@read("ACL.LoginHoldRead")
def read_hold(context: Context, args: LoginHoldQuery, watch: Watch | None) -> IndexedLoginHold:
    """Return the hold of an auth method, which need not exist."""
    check_logins_enabled(context)
    authorizer(context, args).require("acl", "read")
    store = context.fsm.store
    hold = LoginHold(find_hold(store, args.auth_method, watch))
    return IndexedLoginHold(hold=hold, index=store.metadata.list_all()[1])


@write("ACL.LoginHoldSet")
@serialize_writes
async def set_hold(context: Context, args: LoginHoldRequest) -> bool:
    """Replace the hold of an auth method; False if that is not the previous one any more."""
    check_logins_enabled(context)
    authorizer(context, args).require("acl", "write")
    store, name = context.fsm.store, args.auth_method
    if len(name) > MAX_METHOD_NAME:
        raise RpcError(f"the name of an auth method has at most {MAX_METHOD_NAME} characters")
    caller = store.acl.token_by_secret(args.token)
    if caller is not None and AclName(caller.auth_method) == AclName(name):
        raise RpcError("a token of this auth method could not end its hold: use another one")
    if args.id:
        check_uuid(args.id, "hold")
        if store.acl.method(name)[0] is not None:  # Its tokens would stay valid wherever they are cached.
            raise RpcError("ID: only a restore puts an auth method on hold once that exists")
    if find_hold(store, name) != args.previous_id:
        return False
    await write_metadata(context, hold_key(name), args.id or RELEASED)
    return True
