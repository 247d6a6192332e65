"""Templates of prepared queries: the `${…}` in their fields, and their values for a name.

Source: the public description of prepared query templates: `${name.full}`, `${name.prefix}`, `${name.suffix}`,
`${match(N)}` for the groups of the template's regular expression, `${agent.segment}`; `$${` stands for a plain `${`.
"""

import functools
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from model.errors import RpcError
from model.go.regexp import Regexp, RegexpError, compile_regexp
from model.parsers import hil
from model.structs.queries import PreparedQuery, ServiceQuery

PREFIX_MATCH = "name_prefix_match"
MAX_CACHED_LENGTH = 512
"""Parsed pieces are only cached for strings up to this length, which bounds the cache."""
MAX_RENDERED_LENGTH = 64 << 10
"""Maximum length of a string once its variables are replaced."""
_VARIABLES = ("name.full", "name.prefix", "name.suffix", "agent.segment")


class TemplateVariables(NamedTuple):
    """The values of a template's variables."""

    full: str
    prefix: str
    segment: str
    groups: tuple[str, ...]

    def value(self, variable: str) -> str:
        """Return the value of a variable."""
        if variable == "agent.segment":
            return self.segment
        return {"full": self.full, "prefix": self.prefix}.get(
            variable.removeprefix("name."), self.full[len(self.prefix) :]
        )

    def group(self, number: int) -> str:
        """Return a group of the match; "" when there is none."""
        return self.groups[number] if 0 <= number < len(self.groups) else ""


Piece = Callable[[TemplateVariables], str]


def _parse(text: str, field: str) -> tuple[Piece, ...]:
    """Parse a string into pieces, cached if it is short. Raises RpcError naming `field`."""
    return _parse_cached(text, field) if len(text) <= MAX_CACHED_LENGTH else _parse_uncached(text, field)


@functools.lru_cache(maxsize=4096)
def _parse_cached(text: str, field: str) -> tuple[Piece, ...]:
    return _parse_uncached(text, field)


def _parse_uncached(text: str, field: str) -> tuple[Piece, ...]:
    try:
        parts = hil.parse_template(text)
    except hil.HilError as error:
        raise RpcError(f"Bad format '{text}' in {field}: {error}") from None
    return tuple(
        _literal(part.text) if isinstance(part, hil.Literal) else _expression(text, part, field) for part in parts
    )


def _literal(text: str) -> Piece:
    return lambda names: text


def _expression(text: str, expression: hil.Expression, field: str) -> Piece:
    message = f"Bad evaluation for '{text}' in {field}: 1:{expression.column}"
    name = expression.name
    if expression.is_call:
        if name != "match":
            raise RpcError(f"{message}: unknown function called: {name}")
        if expression.argument is None:
            raise RpcError(f"{message}: match: argument 1 is missing")
        number = expression.argument
        return lambda names: names.group(number)
    if name not in _VARIABLES:
        raise RpcError(f"{message}: unknown variable accessed: {name}")
    return lambda names: names.value(name)


def _compile_regexp(pattern: str) -> Regexp:
    try:
        return compile_regexp(pattern)
    except RegexpError as error:
        raise RpcError(f"Bad Regexp: {error}") from None


def validate(query: PreparedQuery) -> None:
    """Raise RpcError unless the template of a query can be rendered."""
    try:
        if query.template.type != PREFIX_MATCH:
            raise RpcError(f"Bad Template.Type '{query.template.type}'")
        if query.template.regexp:
            _compile_regexp(query.template.regexp)
        _map_strings(query.service, "Service", lambda text, field: text if _parse(text, field) else "")
    except RpcError as error:
        raise error.prefixed("failed compiling template: ") from None


def _join(pieces: tuple[Piece, ...], names: TemplateVariables, field: str) -> str:
    """Join the values of pieces. Raises RpcError when the result is very long: a name can occur in it many times."""
    parts = []
    left = MAX_RENDERED_LENGTH
    for piece in pieces:
        parts.append(piece(names))
        left -= len(parts[-1])
        if left < 0:
            raise RpcError(f"failed rendering template: {field} would be longer than {MAX_RENDERED_LENGTH} characters")
    return "".join(parts)


def render(query: PreparedQuery, name: str, segment: str) -> PreparedQuery:
    """Return the query that a template produces for a name. Raises RpcError."""
    groups: tuple[str, ...] = ()
    if query.template.regexp:
        groups = _compile_regexp(query.template.regexp).groups(name)
    names = TemplateVariables(name, name[: len(query.name)], segment, groups)
    service = _map_strings(query.service, "Service", lambda text, field: _join(_parse(text, field), names, field))
    if query.template.remove_empty_tags and service.tags is not None:
        service = msgspec.structs.replace(service, tags=[tag for tag in service.tags if tag])
    return msgspec.structs.replace(query, service=service)


def _map_strings(service: ServiceQuery, path: str, change: Callable[[str, str], str]) -> ServiceQuery:
    """Return a service query with `change` applied to all its strings."""

    def of_list(texts: list[str] | None, field: str) -> list[str] | None:
        if texts is None:
            return None
        return [change(text, f"{path}.{field}[{position}]") for position, text in enumerate(texts)]

    def of_map(texts: dict[str, str] | None, field: str) -> dict[str, str] | None:
        if texts is None:
            return None
        return {key: change(text, f"{path}.{field}[{key}]") for key, text in texts.items()}

    failover = service.failover
    targets = failover.targets
    if targets is not None:
        targets = [
            msgspec.structs.replace(
                target,
                datacenter=change(target.datacenter, f"{path}.Failover.Targets[{position}].Datacenter"),
                peer=change(target.peer, f"{path}.Failover.Targets[{position}].Peer"),
                namespace=change(target.namespace, f"{path}.Failover.Targets[{position}].Namespace").lower(),
            )
            for position, target in enumerate(targets)
        ]
    return msgspec.structs.replace(
        service,
        service=change(service.service, f"{path}.Service"),
        near=change(service.near, f"{path}.Near"),
        peer=change(service.peer, f"{path}.Peer"),
        namespace=change(service.namespace, f"{path}.Namespace").lower(),  # Resolvers vary the case of DNS names.
        tags=of_list(service.tags, "Tags"),
        ignore_check_ids=of_list(service.ignore_check_ids, "IgnoreCheckIDs"),
        node_meta=of_map(service.node_meta, "NodeMeta"),
        service_meta=of_map(service.service_meta, "ServiceMeta"),
        failover=msgspec.structs.replace(
            failover, datacenters=of_list(failover.datacenters, "Failover.Datacenters"), targets=targets
        ),
    )
