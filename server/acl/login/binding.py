"""Binding rules: their validation, and the roles and identities that they give to a verified identity."""

import functools
import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from model.acl.templates import TEMPLATES, check_namespace, check_variable
from model.codec.wire import Wire
from model.errors import RpcError
from model.filter import FilterError, compile_filter
from model.parsers import hil
from model.parsers.hil_expressions import Evaluator
from model.structs.acl import ACLBindingRule
from server.acl.login.errors import InvalidRule, LoginRefused
from server.acl.login.identity import Identity, Shape

SERVICE, NODE, ROLE, POLICY, TEMPLATED_POLICY = "service", "node", "role", "policy", "templated-policy"
MAX_NAME = 256
"""Maximum length of a bound name."""
_LOWER_NAME = re.compile(r"[a-z0-9]([a-z0-9_-]*[a-z0-9])?", re.ASCII)
_ROLE_NAME = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)
_POLICY_NAME = re.compile(r"[A-Za-z0-9_-]+(/[A-Za-z0-9_-]+)?", re.ASCII)
_NAMES = {
    SERVICE: _LOWER_NAME,
    NODE: _LOWER_NAME,
    ROLE: _ROLE_NAME,
    POLICY: _POLICY_NAME,
    TEMPLATED_POLICY: _POLICY_NAME,
}
_MAX_INTERPOLATED = 1 << 17
"""Maximum length of a template's result, which may be an assertion or contain whole claims."""
PLACEHOLDER = "fake"
"""The value of all variables while a rule is validated."""


class Binding(NamedTuple):
    """A role or identity for a token: its kind (SERVICE, NODE or ROLE) and its name."""

    kind: str
    name: str
    variable: str = ""


def check_rule(rule: ACLBindingRule, shape: Shape) -> None:
    """Raise InvalidRule unless a rule can be used with identities of this shape. Assumes its auth method exists."""
    if rule.selector:
        try:
            compile_filter(rule.selector, shape.fields)
        except FilterError as error:
            raise InvalidRule(f"invalid Binding Rule: Selector is invalid: {error}") from None
    if not rule.bind_type:
        raise InvalidRule("Invalid Binding Rule: no BindType is set")
    if rule.bind_type not in _NAMES:
        raise InvalidRule(f'Invalid Binding Rule: unknown BindType "{rule.bind_type}"')
    if not rule.bind_name:
        raise InvalidRule("Invalid Binding Rule: no BindName is set")
    try:
        sample = interpolate(rule.bind_name, dict.fromkeys(shape.variables, PLACEHOLDER))
    except hil.HilError as error:
        raise InvalidRule(f"Invalid Binding Rule: invalid BindName: {error}") from None
    if not _is_valid(rule.bind_type, sample):
        raise InvalidRule("Invalid Binding Rule: invalid BindName")
    if rule.namespace and rule.bind_type == NODE:
        raise InvalidRule(f'Invalid Binding Rule: BindType "{NODE}" is only allowed in the namespace "default"')
    _check_variables(rule, shape)


def _check_variables(rule: ACLBindingRule, shape: Shape) -> None:
    """Raise InvalidRule unless a rule's BindVars are those of its templated policy; others have none."""
    given = rule.bind_vars.name if rule.bind_vars else ""
    if rule.bind_type != TEMPLATED_POLICY:
        if given:
            raise InvalidRule(f'Invalid Binding Rule: BindVars are for BindType "{TEMPLATED_POLICY}" only')
        return
    if rule.bind_name not in TEMPLATES:
        raise InvalidRule(f'Invalid Binding Rule: BindName: no such templated policy: "{rule.bind_name}"')
    try:
        sample = interpolate(given, dict.fromkeys(shape.variables, PLACEHOLDER))
        check_variable(TEMPLATES[rule.bind_name], sample, "BindVars.Name")
    except (hil.HilError, RpcError) as error:
        raise InvalidRule(f"Invalid Binding Rule: invalid BindVars: {error}") from None
    try:
        check_namespace(TEMPLATES[rule.bind_name], rule.namespace, "BindName")
    except RpcError as error:
        raise InvalidRule(f"Invalid Binding Rule: {error}") from None


def compute_bindings(rules: Iterable[ACLBindingRule], identity: Identity) -> list[Binding]:
    """Return the bindings of all rules that match an identity, without duplicates, sorted by kind and name.

    Raises LoginRefused when a computed name is invalid. It does not check that roles exist.
    """
    results: set[Binding] = set()
    for rule in rules:
        if not _matches(rule.selector, identity):
            continue
        variables = {key: value.lower() for key, value in identity.variables.items()}
        try:
            name = interpolate(rule.bind_name, variables)
            variable = interpolate(rule.bind_vars.name, variables) if rule.bind_vars else ""
        except hil.HilError as error:  # The auth method has changed since the rule was written.
            raise LoginRefused(f'cannot compute "{rule.bind_type}" bind name for bind target: {error}') from None
        if not _is_valid(rule.bind_type, name):
            shown = name[: MAX_NAME + 1]
            raise LoginRefused(f'computed "{rule.bind_type}" bind name for bind target is invalid: "{shown}"')
        if rule.bind_type == TEMPLATED_POLICY:
            try:
                check_variable(TEMPLATES[name], variable, "BindVars.Name")
            except (KeyError, RpcError) as error:
                raise LoginRefused(f'cannot use the templated policy "{name}": {error}') from None
        results.add(Binding(rule.bind_type, name, variable))
    return sorted(results)


def _matches(selector: str, identity: Identity) -> bool:
    """Return whether a selector matches. An invalid one matches nothing: it must not grant permissions."""
    if not selector:
        return True
    try:
        return compile_selector(selector, type(identity.fields))(identity.fields)
    except FilterError:
        return False


@functools.lru_cache(maxsize=8192)
def compile_selector(selector: str, fields: type[Wire]) -> Callable[[Any], bool]:
    """Compile a selector. Raises FilterError.

    Cached, as each login evaluates all selectors, and there may be one per service.
    """
    return compile_filter(selector, fields)


def interpolate(template: str, variables: dict[str, str]) -> str:
    """Return a bind name or an assertion with its expressions evaluated. Raises HilError."""
    if "${" not in template:
        return template
    try:
        return Evaluator(template, variables, {}, _MAX_INTERPOLATED).evaluate()
    except hil.HilError:
        _check_names(template, variables)
        raise


def _check_names(template: str, variables: dict[str, str]) -> None:
    """Raise HilError with Consul's text for the common mistakes: a missing brace, or an unknown name."""
    try:
        pieces = hil.parse_template(template)
    except hil.HilError:
        if "}" in template.rpartition("${")[2]:  # It has operators or literals.
            return
        raise
    for piece in pieces:
        if isinstance(piece, hil.Expression) and piece.is_call:
            raise hil.HilError(f"1:{piece.column}: unknown function called: {piece.name}")
        if isinstance(piece, hil.Expression) and piece.name not in variables:
            raise hil.HilError(f"1:{piece.column}: unknown variable accessed: {piece.name}")


def _is_valid(kind: str, name: str) -> bool:
    return kind in _NAMES and len(name) <= MAX_NAME and _NAMES[kind].fullmatch(name) is not None
