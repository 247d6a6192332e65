"""Reads the paths of Ingresses, and finds the requests that another controller would have taken for them.

A path that is not served must keep its place. Were it only left out, its requests would go to a wider path, such as
`/`, and so past the login or the dead end that the Ingress has for them.
"""

import bisect
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import quote

from kubernetes_controller.gateways.ingress.objects import IngressPath
from kubernetes_controller.gateways.objects import Key
from mesh.documents.gateway_api.ingress_routes import HTTP
from mesh.entries.traffic import regex_problem

EXACT, PREFIX, PATTERN = "Exact", "PathPrefix", "RegularExpression"
Match = tuple[str, str]
"""The type and the value of an HTTPRoute's path."""
Backend = tuple[str, int]
"""The name of a Service, and its port."""
ROOT: Match = PREFIX, "/"
OTHER_SPELLINGS: Match = PATTERN, r"(?i).*(//|/\.\.?([/;].*)?$|;|\\|%(2[d-f]|[3-7][0-9a-f])).*"
"""The paths that a backend may take for others, and so for a restricted one."""
_STANDARD_TYPES = ("Exact", "Prefix")
_PATH_TYPES = (*_STANDARD_TYPES, "ImplementationSpecific")
_LITERAL = re.compile(r"/[-A-Za-z0-9/._~%!&',;=:@]{0,1023}")
_SIGN_OF_EXPRESSION = re.compile(r"[][(){}|^$+?\\]|\.\*")
_MAX_START = 400
"""The characters of a path that fit into an expression, even if all of them are escaped."""


class PathTarget(NamedTuple):
    """Where an Ingress sends the requests for a path. Without a `backend`, the path is closed."""

    ingress: Key
    backend: Backend | None
    needs_https: bool = False
    protocol: str = HTTP
    is_remainder: bool = False
    """Whether it is a result of `close_remainders`."""
    exceptions: tuple[str, ...] = ()
    """Of a remainder: the prefixes that stay open, although the pattern may match them."""


class WrittenPath(NamedTuple):
    """A path as an Ingress has it."""

    text: str
    is_standard: bool
    """Whether Kubernetes defines what the path means."""
    match: Match | None
    """None if lictor cannot serve it."""

    @property
    def start(self) -> str:
        """What all paths that it matches begin with, even if it is an expression."""
        literal = found[0] if (found := _LITERAL.match(self.text)) else "/"
        if self.match is not None:
            return self.match[1][:_MAX_START]
        if "|" in self.text.partition("(")[0] + self.text.rpartition(")")[2]:
            return "/"
        # A dot is any character, and the last character may be optional.
        is_optional = self.text[len(literal) :].startswith(("?", "*", "{"))
        return (literal[:-1] if is_optional else literal).partition(".")[0][:_MAX_START] or "/"


def read_path(path: IngressPath, is_istios: bool) -> WrittenPath:
    """Read a path of an Ingress; in the class of Istio, one without a standard type is exact."""
    text, is_standard = path.path or "/", path.path_type in _STANDARD_TYPES
    value = text if is_standard else re.sub(r"/\.?\*$", "/", text)
    if path.path_type not in _PATH_TYPES or not _LITERAL.fullmatch(value):
        return WrittenPath(text, is_standard, None)
    if path.path_type == "Exact" or (is_istios and not is_standard and value == path.path):
        return WrittenPath(text, is_standard, (EXACT, value))
    return WrittenPath(text, is_standard, (PREFIX, value.rstrip("/") or "/"))


def cover_restricted(path: WrittenPath) -> Match:
    """Return a condition for all requests that any controller may have restricted with a path."""
    if path.match is not None and (path.is_standard or path.match == ROOT):
        return path.match
    start = path.start if path.match is not None else path.start.rstrip("/")
    return PATTERN, f"(?i){re.escape(start)}.*"


def close_remainders(
    written: Sequence[tuple[WrittenPath, PathTarget]], served: Mapping[Match, PathTarget], has_patterns: bool
) -> Iterator[tuple[WrittenPath, Match, PathTarget]]:
    """Yield patterns that close the requests which the paths of a host mean, but lictor's conditions do not match.

    Each path is given with the backend that another controller would pass its requests to unchanged, if there is one.
    Where those requests reach the same backend by one of the `served` paths, they stay open. With `has_patterns`, all
    paths are expressions, and the longest one wins.
    """
    prefixes = sorted((value.lower(), value) for (kind, value), target in served.items() if kind == PREFIX)
    for path, target in written:
        pattern = _compose_pattern(path, has_patterns, is_closed=target.backend is None)
        wider = _find_wider(path, served)
        if not pattern or (wider is not None and _has_same_backend(wider, target)):
            continue
        if path.match is not None and (wider is None or wider.backend is None):
            continue
        exceptions, start = [], path.start.lower()
        for position in range(bisect.bisect_left(prefixes, (start,)), len(prefixes)):
            lowered, prefix = prefixes[position]
            if not lowered.startswith(start):
                break
            other = served[PREFIX, prefix]
            is_longer = len(prefix) > len(path.text if has_patterns else start)
            if other.backend and len(prefix) <= _MAX_START and (is_longer or _has_same_backend(other, target)):
                exceptions.append(prefix)
        yield (
            path,
            (PATTERN, pattern),
            PathTarget(target.ingress, None, is_remainder=True, exceptions=tuple(exceptions)),
        )


def _has_same_backend(one: PathTarget, other: PathTarget) -> bool:
    return one.backend is not None and (one.ingress[0], one.backend) == (other.ingress[0], other.backend)


def _find_wider(path: WrittenPath, served: Mapping[Match, PathTarget]) -> PathTarget | None:
    """Return the target of the longest prefix above a path."""
    prefix = path.start
    while prefix:
        prefix = prefix.rpartition("/")[0]
        if (target := served.get((PREFIX, prefix or "/"))) is not None:
            return target
    return None


def _compose_pattern(path: WrittenPath, has_patterns: bool, is_closed: bool) -> str:
    """Return an expression for the requests that a path means; "" if its `match` has them all."""
    if path.match == ROOT:
        return ""
    if path.match is not None:
        if has_patterns:
            return f"(?i){re.escape(path.start)}.*"
        is_string_prefix = not path.is_standard and path.match == (PREFIX, path.text)  # As nginx reads it.
        return f"{re.escape(path.start)}.*" if is_string_prefix and is_closed else ""
    # Clouds' load balancers have wildcards. Characters that are not allowed in a path arrive escaped.
    as_text = ".*".join(re.escape(quote(part, safe="/%!$&'()+,;=:@[]|")) for part in path.text.split("*"))
    candidates = [f"(?i){as_text}.*"]
    if has_patterns or _SIGN_OF_EXPRESSION.search(path.text):
        is_meant_as_expression = has_patterns or not path.is_standard
        candidates = [f"(?i)(?:{path.text}|{as_text}).*", *(() if is_meant_as_expression else candidates)]
    return next((item for item in candidates if not regex_problem(item)), f"(?i){re.escape(path.start)}.*")
