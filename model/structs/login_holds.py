"""The hold on an auth method's tokens, with which a controller keeps its Pods from a state that it has not repaired."""

from typing import Annotated

from model.codec.wire import HIDDEN, Name, Wire
from model.structs.base import Meta, Query


class LoginHold(Wire, frozen=True):
    """Logins and their tokens are refused while there is an `id`."""

    id: str = ""


class LoginHoldQuery(Query, frozen=True):
    """Arguments of `ACL.LoginHoldRead`."""

    datacenter: str = ""
    auth_method: str = ""


class IndexedLoginHold(Meta, frozen=True):
    """Reply of `ACL.LoginHoldRead`."""

    hold: LoginHold = LoginHold()


class LoginHoldRequest(Wire, frozen=True):
    """Arguments of `ACL.LoginHoldSet`: the hold `id` replaces `previous_id`. Each is "" for none."""

    id: str = ""
    previous_id: Annotated[str, Name("PreviousID")] = ""
    auth_method: Annotated[str, HIDDEN] = ""
    datacenter: Annotated[str, HIDDEN] = ""
    token: Annotated[str, HIDDEN] = ""
