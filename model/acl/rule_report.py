"""Reports the grants of a policy's rules, and their problems, for the rule editor."""

import re
from typing import NamedTuple

from model.acl.rules import CLUSTER_RESOURCES, NAMED_RESOURCES, RulesError, parse_rules
from model.parsers.config_json import HclError
from model.parsers.hcl import parse_hcl

_POSITION = re.compile(r"line (\d+), column \d+: ")
_LABEL = re.compile(r'(?:Prefix|Name|Node|Event):("(?:[^"\\]|\\.)*")')
_INVALID = re.compile(r"Invalid (\w+?)(?:_prefix)?(?: intentions)? policy: (.*)", re.DOTALL)


class Grant(NamedTuple):
    """One rule's grant: `level` on resources of a `kind` named `name`, or starting with it if `is_prefix` is set."""

    kind: str
    name: str
    is_prefix: bool
    level: str


class RuleReport(NamedTuple):
    """The result of checking rules.

    `error` is "" for valid rules; `line` is its 1-based line number, or 0. `ignored` lists unknown keywords.
    """

    error: str
    line: int
    ignored: tuple[str, ...]
    grants: tuple[Grant, ...]


def report_rules(text: str) -> RuleReport:
    """Check the rules of a policy."""
    try:
        rules = parse_rules(text)
    except RulesError as error:
        return RuleReport(*_locate_error(str(error), text), (), ())
    grants = [Grant(kind, "", False, level.name.lower()) for kind, level in rules.cluster.items()]
    for kind, named in rules.named.items():
        for rows, is_prefix in ((named.exact, False), (named.prefix, True)):
            grants += [Grant(kind, name, is_prefix, level.name.lower()) for name, level in rows.items()]
    return RuleReport("", 0, _find_unknown_keys(text), tuple(grants))


def _find_unknown_keys(text: str) -> tuple[str, ...]:
    existing = {*CLUSTER_RESOURCES, *NAMED_RESOURCES, *(f"{name}_prefix" for name in NAMED_RESOURCES)}
    try:
        parsed = parse_hcl(text, lenient=True) if text.strip() else {}
    except HclError:
        return ()  # JSON, which has its own structure.
    return tuple(name for name in parsed if name.casefold() not in existing)


def _locate_error(error: str, text: str) -> tuple[str, int]:
    """Return a shortened error, and its line."""
    words = error.removeprefix("Failed to parse ACL rules: ")
    if position := _POSITION.match(words):
        return words[position.end() :], int(position[1])
    invalid = _INVALID.match(words)
    if invalid is None:
        return words, 0
    label = _LABEL.search(invalid[2])
    quoted_label = label[1] if label else invalid[2]
    for number, line in enumerate(text.splitlines(), 1):
        if invalid[1] in line and quoted_label in line:
            rule = f"{invalid[1]} {quoted_label}" if label else invalid[1]
            return f'{rule}: a policy is "read", "write" or "deny", and for keys also "list"', number
    return words, 0
