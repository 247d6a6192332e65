"""The requests that belong to each route of a Linkerd Server: those for which it has the most specific match."""

import math
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.documents.document import Fields
from mesh.documents.gateway_api.route_rules import read_grpc_path
from mesh.entries.workload_policies import condition_problem
from mesh.policies import conditions as keys
from model.structs.workload_policy import PolicyCondition

MAX_ALTERNATIVES = 500
"""Maximum number of alternatives that describe the requests of one route."""
_PATH_TYPES = {"Exact": "exact", "PathPrefix": "below", "RegularExpression": "regex"}


class Match(NamedTuple):
    """A match of a route. Its path is `exact`, a `regex`, or everything `below` a prefix, which has no final slash."""

    kind: str = "below"
    path: str = ""
    method: str = ""
    headers: Sequence[PolicyCondition] = ()
    parameters: Sequence[PolicyCondition] = ()

    @property
    def specificity(self) -> tuple[float, int, int, bool]:
        """Linkerd prefers the match that covers most of the path, and then that with the most other conditions."""
        length = len(self.path) if self.kind == "below" else math.inf
        return length, len(self.headers), len(self.parameters), bool(self.method)

    def list_conditions(self) -> list[PolicyCondition]:
        """Return its conditions; there is one at least, so that it never matches a mere connection."""
        conditions = [PolicyCondition(keys.METHOD, values=[self.method or "*"]), *self.headers, *self.parameters]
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
        if "regex" in (self.kind, other.kind) or self.path == other.path:
            return False
        pairs = (self, other), (other, self)
        return not any(outer.kind == "below" and inner.path.startswith(f"{outer.path}/") for outer, inner in pairs)


def read_matches(spec: Fields, is_grpc: bool) -> list[Match]:
    """Return the matches of all rules of a route. Raises DocumentRefused."""
    matches = []
    for rule in spec.objects("rules") or [Fields({}, "spec.rules", spec.document)]:
        rule.ignore("name")
        rule.report_unsupported("has no counterpart in the route of a Server", "filters", "backendRefs", "timeouts")
        matches += [_read_match(item, is_grpc) for item in rule.objects("matches")] or [Match()]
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
        queries = (
            rf"[^?]*\?(.*&)?{re.escape(item.required('name'))}=({_read_expression(item)})(&.*)?"
            for item in fields.objects("queryParams")
        )
        parameters = [PolicyCondition(f"{keys.HEADER_REGEX}[:path]", values=[query]) for query in queries]
        match = Match(
            kind, value.rstrip("/") if kind == "below" else value, fields.string("method"), headers, parameters
        )
    if problem := next(filter(None, map(condition_problem, match.list_conditions())), ""):
        raise fields.refuse("", f"is not valid: {problem}")
    return match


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
    for match in routes[index]:
        own = match.list_conditions()
        alternatives = [own]
        for rival in _list_rivals(routes, index, match):
            escapes = [
                PolicyCondition(item.key, not_values=item.values)
                for item in rival.list_conditions()
                if item not in own and (item.key, item.values) != (keys.METHOD, ["*"])
            ]
            alternatives = [[*conditions, escape] for conditions in alternatives for escape in escapes]
            if len(result) + len(alternatives) > MAX_ALTERNATIVES:
                return None
        result += alternatives
    return result


def _list_rivals(routes: Sequence[Sequence[Match]], index: int, match: Match) -> Iterator[Match]:
    """Yield the matches of other routes that may take requests away from a match."""
    for number, matches in enumerate(routes):
        for other in matches if number != index else ():
            if (other.specificity, -number) > (match.specificity, -index) and not other.excludes(match):
                yield other
