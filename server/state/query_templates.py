"""Templates of prepared queries: the `${…}` in their fields, and their values for a name.

Source: the public description of prepared query templates: `${name.full}`, `${name.prefix}`, `${name.suffix}`,
`${match(N)}` for the groups of the template's regular expression, `${agent.segment}`; `$${` stands for a plain `${`.
"""

from collections.abc import Callable

import msgspec

from model.budget import charge
from model.errors import RpcError
from model.go.regexp import Regexp, RegexpError, compile_regexp
from model.parsers import hil
from model.parsers.hil_expressions import Evaluator
from model.structs.queries import PreparedQuery, ServiceQuery

PREFIX_MATCH = "name_prefix_match"
MAX_SOURCE_LENGTH = 8 << 10
"""Maximum total length of the strings with `${` in a template that has operators or literals."""
MAX_RENDERED_LENGTH = 64 << 10
"""Maximum length of a string once its variables are replaced."""
_VARIABLES = ("name.full", "name.prefix", "name.suffix", "agent.segment")
_BOOLEANS = ("true", "false")


def _check_plain(text: str, field: str) -> str:
    """Return a string. Raises RpcError if it has other expressions than a variable, or `match` of a number."""
    try:
        parts = hil.parse_template(text)
    except hil.HilError as error:
        raise RpcError(f"Bad format '{text}' in {field}: {error}") from None
    for part in parts:
        if isinstance(part, hil.Literal):
            continue
        message = f"Bad evaluation for '{text}' in {field}: 1:{part.column}"
        if part.is_call and part.name != "match":
            raise RpcError(f"{message}: unknown function called: {part.name}")
        if part.is_call and part.argument is None:
            raise RpcError(f"{message}: match: argument 1 is missing")
        if not part.is_call and part.name not in _VARIABLES:
            raise RpcError(f"{message}: unknown variable accessed: {part.name}")
    return text


def _compile_regexp(pattern: str) -> Regexp:
    try:
        return compile_regexp(pattern)
    except RegexpError as error:
        raise RpcError(f"Bad Regexp: {error}") from None


def validate(query: PreparedQuery, has_expressions: bool = False) -> None:
    """Raise RpcError for an invalid template. With `has_expressions`, its strings were validated before the log."""
    try:
        if query.template.type != PREFIX_MATCH:
            raise RpcError(f"Bad Template.Type '{query.template.type}'")
        if query.template.regexp:
            _compile_regexp(query.template.regexp)
        if not has_expressions:
            _map_strings(query.service, "Service", _check_plain)
    except RpcError as error:
        raise error.prefixed("failed compiling template: ") from None


def check_expressions(query: PreparedQuery) -> bool:
    """Return whether a template has operators or literals. Raises RpcError if these cannot be evaluated."""
    length, has_expressions = 0, False

    def inspect(text: str, field: str) -> str:
        nonlocal length, has_expressions
        length += len(text) if "${" in text else 0
        if "$$${" in text:  # The log's validation takes this for plain text, but an expression follows the `$$`.
            has_expressions = True
        try:
            if any(isinstance(part, hil.Expression) and part.name in _BOOLEANS for part in hil.parse_template(text)):
                has_expressions = True
        except hil.HilError:
            has_expressions = has_expressions or "}" in text
        return text

    if query.template.type:
        _map_strings(query.service, "Service", inspect)
    if has_expressions:
        if length > MAX_SOURCE_LENGTH:
            raise RpcError(f"Service: the strings with expressions have more than {MAX_SOURCE_LENGTH} characters")
        render(query, query.name, "")
    return has_expressions


def render(query: PreparedQuery, name: str, segment: str) -> PreparedQuery:
    """Return the query that a template produces for a name. Raises RpcError."""
    groups: tuple[str, ...] = ()
    if query.template.regexp:
        groups = _compile_regexp(query.template.regexp).groups(name)
    variables = dict(zip(_VARIABLES, (name, query.name, name[len(query.name) :], segment), strict=True))
    functions = {"match": lambda number: groups[number] if 0 <= number < len(groups) else ""}

    def evaluate(text: str, field: str) -> str:
        if "$" not in text:
            return text
        charge(len(text) / 4)
        try:
            return Evaluator(text, variables, functions, MAX_RENDERED_LENGTH).evaluate()
        except hil.HilError as error:
            raise RpcError(f"failed rendering template: {field}: {error}") from None

    service = _map_strings(query.service, "Service", evaluate)
    if query.template.remove_empty_tags:
        service = msgspec.structs.replace(service, tags=[tag for tag in service.tags or () if tag])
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
