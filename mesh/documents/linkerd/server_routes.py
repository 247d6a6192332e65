"""The requests that belong to each route of a Linkerd Server: those for which it has the most specific match."""

import math
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.documents.document import DENIES_MORE, Fields
from mesh.documents.gateway_api.route_rules import read_grpc_path
from mesh.entries.external_hosts import is_host_name
from mesh.entries.workload_policies import condition_problem
from mesh.policies import conditions as keys
from model.structs.workload_policy import PolicyCondition

MAX_ALTERNATIVES = 500
"""Maximum number of alternatives that describe the requests of one route."""
_MAX_HOSTS = 16
_UNSUPPORTED = "has no counterpart in the route of a Server"
_HEADER_FILTERS = ("RequestHeaderModifier", "ResponseHeaderModifier")
_PATH_TYPES = {"Exact": "exact", "PathPrefix": "below", "RegularExpression": "regex"}


class Match(NamedTuple):
    """A match of a route. Its path is `exact`, a `regex`, or everything `below` a prefix, which has no final slash.

    It may be for one `host`, which may begin with `*.`. If it `is_closed`, its requests must not reach the service.
    """

    kind: str = "below"
    path: str = ""
    method: str = ""
    headers: Sequence[PolicyCondition] = ()
    parameters: Sequence[PolicyCondition] = ()
    possible_parameters: Sequence[PolicyCondition] = ()
    """The same, but also met by the values that might match once they are decoded."""
    host: str = ""
    is_closed: bool = False

    @property
    def specificity(self) -> tuple[float, ...]:
        """Linkerd prefers the match that covers most of the host, then of the path, then has most other conditions."""
        length = len(self.path) if self.kind == "below" else math.inf
        host = math.inf if self.host and not self.host.startswith("*") else len(self.host)
        return host, length, len(self.headers), len(self.parameters), bool(self.method)

    def list_conditions(self) -> list[PolicyCondition]:
        """Return its conditions; there is one at least, so that it never matches a mere connection."""
        conditions = [PolicyCondition(keys.METHOD, values=[self.method or "*"]), *self.headers, *self.parameters]
        if self.host:
            name = re.escape(self.host).replace(r"\*", ".*")
            conditions.append(PolicyCondition(f"{keys.HEADER_REGEX}[host]", values=[rf"(?i){name}\.?(:[0-9]*)?"]))
        if self.kind == "regex" or re.search("[*{}]", self.path):
            below = "(/.*)?" if self.kind == "below" else ""
            expression = self.path if self.kind == "regex" else re.escape(self.path) + below
            conditions.append(PolicyCondition(keys.PATH_REGEX, values=[expression]))
        elif self.path:
            below_path = [f"{self.path}/*"] if self.kind == "below" else []
            conditions.append(PolicyCondition(keys.PATH, values=[self.path, *below_path]))
        return conditions

    def excludes(self, other: "Match") -> bool:
        """Return whether it is certain that no request meets both."""
        if self.method and other.method and self.method != other.method:
            return True
        shorter, longer = sorted((self.host.removeprefix("*"), other.host.removeprefix("*")), key=len)
        if not longer.endswith(shorter):
            return True
        if "regex" in (self.kind, other.kind) or self.path == other.path:
            return False
        pairs = (self, other), (other, self)
        return not any(outer.kind == "below" and inner.path.startswith(f"{outer.path}/") for outer, inner in pairs)


def read_matches(spec: Fields, is_grpc: bool) -> list[Match]:
    """Return the matches of all rules of a route. Raises DocumentRefused."""
    hosts = [host.lower() for host in spec.strings("hostnames")]
    if len(hosts) > _MAX_HOSTS or not all(is_host_name(host.removeprefix("*.")) for host in hosts):
        raise spec.refuse("hostnames", f"must have at most {_MAX_HOSTS} host names, which may begin with *.")
    matches = []
    for rule in spec.objects("rules") or [Fields({}, "spec.rules", spec.document)]:
        rule.ignore("name")
        if is_closed := any(item.peek("type") not in _HEADER_FILTERS for item in rule.copy().objects("filters")):
            rule.ignore("filters")
            spec.document.note(rule.path_of("filters"), f"{_UNSUPPORTED}, so these requests are denied", DENIES_MORE)
        rule.report_unsupported(_UNSUPPORTED, "filters", "backendRefs", "timeouts")
        for match in [_read_match(item, is_grpc) for item in rule.objects("matches")] or [Match()]:
            matches += [match._replace(host=host, is_closed=is_closed) for host in hosts or [""]]
    return matches


def _read_match(fields: Fields, is_grpc: bool) -> Match:
    headers = [
        PolicyCondition(f"{keys.HEADER_REGEX}[{item.required('name').lower()}]", values=[_read_expression(item)])
        for item in fields.objects("headers")
    ]
    if is_grpc:
        method = fields.object("method")
        match = Match(*(read_grpc_path(method) if method is not None else ("below", "")), headers=headers)
    else:
        path = fields.object("path") or Fields({}, fields.path_of("path"), fields.document)
        kind, value = _PATH_TYPES.get(path.string("type", "PathPrefix")), path.string("value", "/")
        if kind is None:
            raise path.refuse("type", "must be Exact, PathPrefix or RegularExpression")
        queries = list(map(_read_parameter, fields.objects("queryParams")))
        certain, possible = [item[0] for item in queries], [item[1] for item in queries]
        value = value.rstrip("/") if kind == "below" else value
        match = Match(kind, value, fields.string("method"), headers, certain, possible)
    fields.reject_unknown()
    if problem := next(filter(None, map(condition_problem, match.list_conditions())), ""):
        raise fields.refuse("", f"is not valid: {problem}")
    return match


def _read_parameter(fields: Fields) -> list[PolicyCondition]:
    """Return the conditions that a parameter certainly matches, and that it may: Linkerd decodes it first."""
    name, text, is_regex = fields.required("name"), fields.peek("value"), fields.peek("type") == "RegularExpression"
    expression = _read_expression(fields)
    forms = (re.escape(name), expression), (_encoded(name), f"{expression}|[^&]*[%+].*" if is_regex else _encoded(text))
    queries = (rf"[^?]*\?(.*&)?{key}=({value})(&.*)?" for key, value in forms)
    return [PolicyCondition(f"{keys.HEADER_REGEX}[:path]", values=[query]) for query in queries]


def _encoded(text: str) -> str:
    """Return the expression for a text in a query, with any of its characters escaped."""
    forms = ((re.escape(item.replace(" ", "+")), item.encode(errors="replace").hex("%")) for item in text)
    return "".join(f"({plain}|(?i:%{escaped}))" for plain, escaped in forms)


def _read_expression(fields: Fields) -> str:
    kind, value = fields.string("type", "Exact"), fields.required("value")
    if kind not in ("Exact", "RegularExpression"):
        raise fields.refuse("type", "must be Exact or RegularExpression")
    return re.escape(value) if kind == "Exact" else value


def describe_requests(routes: Sequence[Sequence[Match]], index: int) -> list[list[PolicyCondition]] | None:
    """Return the alternatives for the requests that belong to one of some routes, which are given oldest first.

    Returns None if there would be too many.
    """
    result: list[list[PolicyCondition]] = []
    others = [
        (number, match)
        for number, matches in enumerate(routes)
        for match in matches
        if number != index or match.is_closed
    ]
    for match in (item for item in routes[index] if not item.is_closed):
        own = match.list_conditions()
        alternatives = [own]
        for rival in _list_rivals(others, index, match):
            escapes = [
                PolicyCondition(item.key, not_values=item.values)
                for item in rival._replace(parameters=rival.possible_parameters).list_conditions()
                if item not in own and (item.key, item.values) != (keys.METHOD, ["*"])
            ]
            alternatives = [[*conditions, escape] for conditions in alternatives for escape in escapes]
            if len(result) + len(alternatives) > MAX_ALTERNATIVES:
                return None
        result += alternatives
    return result


def _list_rivals(others: Sequence[tuple[int, Match]], index: int, match: Match) -> Iterator[Match]:
    """Yield those of other matches, given with the numbers of their routes, that may take requests from a match."""
    for number, other in others:
        if (other.specificity, -number) >= (match.specificity, -index) and not other.excludes(match):
            yield other
