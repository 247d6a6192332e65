"""Assertions about a verified identity: filters in which variables of the request are replaced."""

import re
from collections.abc import Iterable

from model.filter import FilterError, compile_filter
from model.parsers import hil
from server.acl.login.binding import interpolate
from server.acl.login.errors import InvalidRule, LoginRefused
from server.acl.login.identity import Identity, JwtFields, Shape

VARIABLES = ("node", "segment", "partition")
"""The variables of a request in assertions, as in `value.node_name == "${node}"`."""
_SAFE_VALUE = re.compile(r"[A-Za-z0-9._-]{0,256}", re.ASCII)
_PLACEHOLDER = "fake"


def check_assertion(assertion: str, shape: Shape) -> None:
    """Raise InvalidRule unless an assertion can be used with identities of this shape."""
    try:
        compile_filter(interpolate(assertion, dict.fromkeys(VARIABLES, _PLACEHOLDER)), shape.fields)
    except (FilterError, hil.HilError) as error:
        raise InvalidRule(f"{assertion!r}: {error}") from None


def require_assertions(assertions: Iterable[str], identity: Identity, request: dict[str, str]) -> None:
    """Raise LoginRefused unless all assertions hold for an identity; `request` has the `VARIABLES`.

    The variables are in lower case. A claim that spells the node's name as the request does may be so, too.
    """
    for name, value in request.items():
        if not _SAFE_VALUE.fullmatch(value):  # It would become a part of the filter.
            raise LoginRefused(f"invalid {name}: only letters, digits, dots, dashes and underscores are allowed")
    variables = {name: value.lower() for name, value in request.items()}
    assert isinstance(identity.fields, JwtFields)
    spellings = identity.fields, _lower_names(identity.fields, set(request.values()))
    for assertion in assertions:
        try:
            is_true = any(map(compile_filter(interpolate(assertion, variables), JwtFields), spellings))
        except (FilterError, hil.HilError) as error:
            raise LoginRefused(f"the assertion {assertion!r} cannot be evaluated: {error}") from None
        if not is_true:
            raise LoginRefused("the claims of the token do not match the request")


def _lower_names(fields: JwtFields, names: set[str]) -> JwtFields:
    """Return claims with those values in lower case that are among `names`."""

    def lower(value: str) -> str:
        return value.lower() if value in names else value

    return JwtFields(
        value={key: lower(value) for key, value in (fields.value or {}).items()},
        list_={key: list(map(lower, values)) for key, values in (fields.list_ or {}).items()},
    )
