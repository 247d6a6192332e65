"""Handling of fields that a newer client agent sends and this version does not have."""

import functools
import logging
from collections.abc import Callable
from typing import Any

from model.codec.typed_reader import compile_typed_reader
from model.codec.unknown_fields import unknown_fields, unknown_names
from model.codec.wire import Wire, WireError, from_wire, unpack_builtins
from model.methods import METHODS, Method

log = logging.getLogger("lictor.rpc")

PERMISSION_METHODS = frozenset(
    (
        *("ACL.AuthMethodSet", "ACL.BindingRuleSet", "ACL.PolicySet", "ACL.RoleSet", "ACL.TokenClone", "ACL.TokenSet"),
        *("ConfigEntry.Apply", "Intention.Apply"),
    )
)
"""Calls that write permissions. Dropping one of their fields would grant something other than intended."""
_MAX_REPORTED = 64
_reported: set[tuple[str, str]] = set()
"""Methods and fields that were already warned about. Bounded, as any client can make up names."""


@functools.cache
def args_reader(name: str) -> Callable[[bytes], Wire]:
    """Return the function that decodes the arguments of a method and checks their fields; it raises WireError."""
    method = METHODS[name]

    def read_leniently(data: bytes) -> Wire:
        args = from_wire(method.args, body := unpack_builtins(data))
        check_unknown_fields(method, body)
        return args

    return read_leniently if name in PERMISSION_METHODS else compile_typed_reader(method.args, read_leniently)


def check_unknown_fields(method: Method, body: Any) -> None:
    """Raise WireError if dropping a field would change what a call grants; log other unknown fields once each."""
    if method.name in PERMISSION_METHODS:
        for path in unknown_fields(method.args, body):
            raise WireError(f'unknown field "{path[:64]}": this server is older than the agent that sent it')
        return
    for name in unknown_names(method.args, body):
        if len(_reported) < _MAX_REPORTED and (method.name, name) not in _reported:
            _reported.add((method.name, name))
            log.warning("Ignoring a field that this version does not know: method=%s field=%r", method.name, name[:64])
