"""Parses the rules of policies, in HCL or JSON, to `Rules`, and merges those of several policies.

The language: https://developer.hashicorp.com/consul/docs/security/acl/acl-rules. Rules for named resources are
blocks with the name, or a prefix of names, as their label; cluster-wide rules are plain values. Unknown
blocks and keys are ignored, as Consul does. `model.acl.namespace_rules` says where the blocks of namespaces apply.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from enum import IntEnum
from typing import Any, NamedTuple

from model.acl.authorizer import Resource
from model.budget import charge
from model.go.text import go_quote
from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION, is_valid_name, partition_problem
from model.parsers.config_json import HclError
from model.parsers.hcl import parse_hcl


class Level(IntEnum):
    """The level of a grant; higher ones include the lower ones, but `DENY` wins when rules collide."""

    DENY = 0
    READ = 1
    LIST = 2
    WRITE = 3


class RulesError(Exception):
    """A policy's rules are invalid; the message is Consul's, and names the rule and the reason."""


class Grants(NamedTuple):
    """The rules for one kind of resource: by exact name, and by prefix."""

    exact: dict[str, Level]
    prefix: dict[str, Level]


class ResourceKind(NamedTuple):
    """A kind of named resource: Consul's names for its rule and the rule's label in errors."""

    rule: str
    label: str
    enterprise: bool


NAMED_RESOURCES: dict[Resource, ResourceKind] = {
    "agent": ResourceKind("AgentRule", "Node", False),
    "key": ResourceKind("KeyRule", "Prefix", True),
    "node": ResourceKind("NodeRule", "Name", True),
    "service": ResourceKind("ServiceRule", "Name", True),
    "session": ResourceKind("SessionRule", "Node", False),
    "event": ResourceKind("EventRule", "Event", False),
    "query": ResourceKind("PreparedQueryRule", "Prefix", False),
}
"""The kinds of resources with names, by the names of their blocks."""
CLUSTER_RESOURCES = ("acl", "keyring", "operator", "mesh", "peering")
"""The cluster-wide resources."""
_LEVELS = {"deny": Level.DENY, "read": Level.READ, "list": Level.LIST, "write": Level.WRITE}


class Block(NamedTuple):
    """The head of a `namespace` or `namespace_prefix` block."""

    label: str
    is_prefix: bool

    def covers(self, namespace: str) -> bool:
        """Return whether its rules are for the namespace with this spelled name."""
        return namespace.startswith(self.label) if self.is_prefix else namespace == self.label

    def __str__(self) -> str:
        return f"namespace{'_prefix' if self.is_prefix else ''} {go_quote(self.label[:80])}"


DEFAULT_BLOCK = Block(DEFAULT_NAMESPACE, False)


class RuleKey(NamedTuple):
    """What a rule for named resources is about."""

    resource: str
    is_prefix: bool
    name: str


class Rules(NamedTuple):
    """The rules of one policy, or of several merged.

    `named` has the kinds of `NAMED_RESOURCES` and "intention", whose grants are in the blocks of services; `cluster`
    those of `CLUSTER_RESOURCES` that are granted or denied. `blocks` has the rules for namespaces; in these, the
    block's own `policy` is in `cluster` as "namespace". `yielding` has the grants in `named` whose level is written
    with capitals: as in Consul, any other rule for the same name replaces them.

    `limits` are rules that either Consul or earlier releases ignore. They grant nothing, but what would be refused
    with them is refused, so that neither a migration nor an upgrade opens access.
    """

    named: dict[str, Grants]
    cluster: dict[str, Level]
    blocks: "dict[Block, Rules]"
    yielding: set[RuleKey]
    limits: "list[Rules]"


def empty_rules() -> Rules:
    """Return empty rules."""
    return Rules({kind: Grants({}, {}) for kind in (*NAMED_RESOURCES, "intention")}, {}, {}, set(), [])


def parse_rules(text: str, with_namespaces: bool = False) -> Rules:
    """Parse a policy's rules; the blocks of namespaces only count `with_namespaces`. Raises RulesError."""
    rules, problems = _parse(text, with_namespaces)
    if problems:
        raise problems[0]
    return rules


def parse_stored_rules(text: str, default_allow: bool = False) -> Rules:
    """Parse the rules of a previously accepted policy, skipping those that are now invalid. Raises RulesError.

    Earlier versions ignored some rules, and so accepted policies that contained invalid ones. See
    `_parse_resources` for `default_allow`.
    """
    return _parse(text, True, default_allow)[0]


def _parse(text: str, with_namespaces: bool, default_allow: bool = False) -> tuple[Rules, list[RulesError]]:
    """Return the valid rules of a text, and the errors of the others. Raises RulesError when it cannot be
    parsed.
    """
    problems: list[RulesError] = []
    if not text.strip():
        return empty_rules(), problems
    if len(text) > _PLAIN_THRESHOLD and (plain := _parse_plain(text)) is not None:
        return plain, problems
    try:
        parsed = parse_hcl(text, lenient=True)  # Stored policies keep their meaning.
    except HclError as error:
        raise RulesError(f"Failed to parse ACL rules: {error}") from None
    rules = _parse_document(parsed, with_namespaces, default_allow, problems)
    if "null" in text or _keep_last_spellings(parsed) != parsed:
        as_in_consul = _keep_last_spellings(parse_hcl(text, lenient=True, in_order=True))
        _lower_levels(rules, _parse_document(as_in_consul, with_namespaces, default_allow, []))
    return rules, problems


def _parse_document(
    document: dict[str, Any], with_namespaces: bool, default_allow: bool, problems: list[RulesError]
) -> Rules:
    rules, by_name = empty_rules(), _fold_keys(document)
    _parse_resources(rules, by_name, problems, default_allow)
    if with_namespaces:
        _parse_namespaces(rules, by_name, problems)
        _parse_partitions(rules, by_name, problems)
    return rules


def _keep_last_spellings(node: Any) -> Any:
    """Return a document with only the last spelling of each key that has a plain value."""
    if isinstance(node, list):
        return list(map(_keep_last_spellings, node))
    if not isinstance(node, dict):
        return node
    last = {key.casefold(): key for key, value in node.items() if not isinstance(value, dict | list)}
    return {
        key: _keep_last_spellings(value)
        for key, value in node.items()
        if isinstance(value, dict | list) or last[key.casefold()] == key
    }


def _lower_levels(rules: Rules, other: Rules) -> None:
    """Let rules grant no more than another reading of their text, in which other values of repeated keys count."""
    for key, level in _named_grants(other):
        grants = rules.named[key.resource].prefix if key.is_prefix else rules.named[key.resource].exact
        if key.name in grants:
            grants[key.name] = min(level, grants[key.name])
    for name, level in list(rules.cluster.items()):
        if name in other.cluster:
            rules.cluster[name] = min(level, other.cluster[name])
        elif level is not Level.DENY:
            rules.limits.append(empty_rules()._replace(cluster={name: rules.cluster.pop(name)}))
    for block in rules.blocks.keys() & other.blocks.keys():
        _lower_levels(rules.blocks[block], other.blocks[block])


def _fold_keys(body: dict[str, Any]) -> dict[str, list[Any]]:
    by_name: dict[str, list[Any]] = {}
    for key, value in body.items():
        by_name.setdefault(key.casefold(), []).append(value)  # HCL ignores the case of keys.
    return by_name


def _parse_resources(
    rules: Rules, by_name: dict[str, list[Any]], problems: list[RulesError], default_allow: bool = True
) -> None:
    """Add the rules for resources.

    Consul accepts two forms that grant nothing there: a block without a label, and a cluster-wide level with capitals.
    They count as denials, and with `default_allow` also as other levels, which then only restrict.
    """
    ineffective = empty_rules()
    for name in CLUSTER_RESOURCES:
        values = [value for value in by_name.get(name, ()) if value not in ("", None)]
        # Of several spellings of the key, the last one counts, and any denial.
        for value in (*(value for value in values[:-1] if str(value).lower() == "deny"), *values[-1:]):
            has_capitals = isinstance(value, str) and value != value.lower()
            with _collect_errors(problems):
                _parse_cluster_rule(ineffective if has_capitals else rules, name, value)
    for kind in NAMED_RESOURCES:
        for suffix in ("", "_prefix"):
            for label, body in _labelled_blocks(by_name.get(kind + suffix), kind + suffix, problems):
                with _collect_errors(problems):
                    _parse_named_rule(ineffective if label is None else rules, kind, suffix, label or "", body)
                if label is None:
                    _parse_merged_rules(rules, kind, suffix, body)
    for name, level in ineffective.cluster.items():
        if _restricts(level, default_allow and name != "acl"):  # The default policy never allows "acl".
            _add_grant(rules.cluster, name, level)
    for key, level in _named_grants(ineffective):
        if _restricts(level, default_allow):
            _add_named_grant(rules, key, level, yields=level is not Level.DENY)


def _parse_merged_rules(rules: Rules, kind: Resource, suffix: str, body: dict[str, Any]) -> None:
    """Add the labelled blocks that follow one without a label, which HCL merges into its body.

    Their grants are only limits, because stored policies must not gain permissions.
    """
    blocks = {label: value for label, value in body.items() if isinstance(value, dict | list)}
    merged = empty_rules()
    for label, block in _labelled_blocks(blocks, kind + suffix, []):
        with suppress(RulesError):
            _parse_named_rule(merged, kind, suffix, label or "", block)
    for key, level in _named_grants(merged):
        if level is Level.DENY:
            _add_named_grant(rules, key, level, yields=False)
    if any(level is not Level.DENY for _, level in _named_grants(merged)):
        rules.limits.append(merged)


def _restricts(level: Level, default_allow: bool) -> bool:
    """Return whether a level gives no more than the default policy does, and forbids something."""
    return level is Level.DENY or (default_allow and level < Level.WRITE)


def _parse_partitions(rules: Rules, by_name: dict[str, list[Any]], problems: list[RulesError]) -> None:
    """Add the rules for the only partition; those outside a namespace's block are for the namespace `default`."""
    for keyword in ("partition", "partition_prefix"):
        for given, body in _labelled_blocks(by_name.get(keyword), keyword, problems):
            label = given or ""
            inner_by_name, inner = _fold_keys(body), empty_rules()
            if label != DEFAULT_PARTITION and not (keyword != "partition" and DEFAULT_PARTITION.startswith(label)):
                problems.append(RulesError(f"Invalid rules: {partition_problem(label or keyword)}"))
                continue
            _refuse_nested(inner_by_name, ("partition",), f"{keyword} {go_quote(label)}", problems)
            _parse_resources(inner, inner_by_name, problems)
            if inner != empty_rules():
                _add_rules(rules.blocks.setdefault(DEFAULT_BLOCK, empty_rules()), inner)
            _parse_namespaces(rules, inner_by_name, problems)


def _refuse_nested(by_name: dict[str, list[Any]], kinds: Iterable[str], where: str, problems: list[RulesError]) -> None:
    for kind in kinds:
        if kind in by_name or f"{kind}_prefix" in by_name:
            problems.append(RulesError(f"Invalid rules: {where}: {kind}s cannot be nested"))


def _parse_namespaces(rules: Rules, by_name: dict[str, list[Any]], problems: list[RulesError]) -> None:
    for keyword in ("namespace", "namespace_prefix"):
        for given, body in _labelled_blocks(by_name.get(keyword), keyword, problems):
            label = given or ""
            block = Block(label, keyword == "namespace_prefix")
            if not (is_valid_name(label) or (block.is_prefix and is_valid_name(f"{label}a"))):
                problems.append(RulesError(f"Invalid rules: {block}: no namespace can have such a name"))
                continue
            inner, inner_by_name = rules.blocks.setdefault(block, empty_rules()), _fold_keys(body)
            _refuse_nested(inner_by_name, ("namespace", "partition"), str(block), problems)
            for value in inner_by_name.get("policy", ()):
                with _collect_errors(problems):
                    _parse_cluster_rule(inner, "namespace", value)
            _parse_resources(inner, inner_by_name, problems)


@contextmanager
def _collect_errors(problems: list[RulesError]) -> Iterator[None]:
    try:
        yield
    except RulesError as error:
        problems.append(error)


_PLAIN_THRESHOLD = 4096
"""From this many characters, the parser for plain rules is tried first."""
_PLAIN_RULE = re.compile(
    r"""\s*+([a-z_]++)[ ]++"([^"\\$\n]*+)"[ ]*+\{\s*+policy[ ]*+=[ ]*+"([a-z]*+)"\s*+\}[ ]*+\n""", re.ASCII
)


def _parse_plain(text: str) -> Rules | None:
    """Parse rules in the form that programs generate, each `kind "name" { policy = "level" }`; None for any
    other text.

    Twenty thousand rules take 30 ms this way, and ten times as long with the HCL parser.
    """
    charge(len(text) / 40)
    rules, position = empty_rules(), 0
    text = text.rstrip() + "\n"
    while position < len(text):
        match = _PLAIN_RULE.match(text, position)
        if match is None:
            return None
        position = match.end()
        block, label, policy = match.groups()
        kind = block.removesuffix("_prefix")
        level = _LEVELS.get(policy)
        if kind not in NAMED_RESOURCES or level is None or (level is Level.LIST and kind != "key"):
            return None
        is_prefix = kind != block
        _add_grant(rules.named[kind].prefix if is_prefix else rules.named[kind].exact, label, level)
        if kind == "service":
            intentions = rules.named["intention"]
            _add_grant(intentions.prefix if is_prefix else intentions.exact, label, min(level, Level.READ))
    return rules


def _parse_cluster_rule(rules: Rules, name: str, value: Any) -> None:
    text = _to_string(value, name)
    if not text:
        return
    level = _LEVELS.get(text.lower())
    if level is None or level is Level.LIST:
        raise RulesError(f"Invalid {name} policy: {go_quote(text)}")
    _add_grant(rules.cluster, name, level)


def _parse_named_rule(rules: Rules, kind: Resource, suffix: str, label: str, body: dict[str, Any]) -> None:
    where = f"{kind}{suffix}"
    body = {key.casefold(): value for key, value in body.items()}
    policy = _to_string(body.get("policy", ""), f"{where}.policy")
    intentions = _to_string(body.get("intentions", ""), f"{where}.intentions") if kind == "service" else ""
    level = _LEVELS.get(policy.lower())
    if level is None or (level is Level.LIST and kind != "key"):
        raise RulesError(f"Invalid {where} policy: {_format_rule(kind, label, policy, intentions)}")
    _add_named_grant(rules, RuleKey(kind, bool(suffix), label), level, _yields(policy))
    if kind != "service":
        return
    # Permission to read a service includes its intentions; permission to write them must be explicit.
    implied = min(level, Level.READ) if policy.islower() else Level.DENY  # As in Consul.
    granted = _LEVELS.get(intentions.lower()) if intentions else implied
    if granted is None or granted is Level.LIST:
        raise RulesError(f"Invalid {where} intentions policy: {_format_rule(kind, label, policy, intentions)}")
    _add_named_grant(rules, RuleKey("intention", bool(suffix), label), granted, _yields(intentions or policy))


def _yields(level: str) -> bool:
    """Return whether a level, as it is written, yields to another rule for its name. A denial never does."""
    return not level.islower() and level.lower() != "deny"


def _labelled_blocks(value: Any, where: str, problems: list[RulesError]) -> Iterator[tuple[str | None, dict[str, Any]]]:
    """Yield the blocks under one key: label, or None, and body. Anything else is added to the problems."""
    if value is None:
        return
    if isinstance(value, list):
        for item in value:
            yield from _labelled_blocks(item, where, problems)
    elif not isinstance(value, dict):
        problems.append(RulesError(f"Failed to parse ACL rules: {where}: expected a block with a label"))
    elif value and all(isinstance(body, dict | list) for body in value.values()):
        for label, bodies in value.items():
            for body in bodies if isinstance(bodies, list) else [bodies]:
                if isinstance(body, dict):
                    yield label, body
                else:
                    problems.append(RulesError(f"Failed to parse ACL rules: {where}.{label}: expected a block"))
    elif value:
        yield None, value


def _to_string(value: Any, where: str) -> str:
    if isinstance(value, str | None):
        return value or ""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return str(value)
    raise RulesError(f"Failed to parse ACL rules: {where}: expected a text")


def _format_rule(kind: Resource, label: str, policy: str, intentions: str) -> str:
    """Format a rule as Go prints it in Consul's errors."""
    resource_kind = NAMED_RESOURCES[kind]
    fields = [f"{resource_kind.label}:{go_quote(label)}", f"Policy:{go_quote(policy)}"]
    if kind == "service":
        fields.append(f"Intentions:{go_quote(intentions)}")
    if resource_kind.enterprise:
        fields.append("EnterpriseRule:acl.EnterpriseRule{}")
    return f"&acl.{resource_kind.rule}{{{', '.join(fields)}}}"


def _add_grant(grants: dict[str, Level], name: str, level: Level) -> None:
    """Add a grant; if the name already has one, a denial wins, and otherwise the higher level."""
    old = grants.get(name)
    if old is None or level is Level.DENY or (old is not Level.DENY and level > old):
        grants[name] = level


def _add_named_grant(rules: Rules, key: RuleKey, level: Level, yields: bool) -> None:
    """Add a grant for named resources. Of two that yield, the lower level counts."""
    both = rules.named[key.resource]
    grants = both.prefix if key.is_prefix else both.exact
    if not yields:
        if key in rules.yielding:
            rules.yielding.remove(key)
            del grants[key.name]
        _add_grant(grants, key.name, level)
    elif key.name not in grants or key in rules.yielding:
        rules.yielding.add(key)
        grants[key.name] = min(level, grants.get(key.name, level))


def _named_grants(rules: Rules) -> Iterator[tuple[RuleKey, Level]]:
    for resource, grants in rules.named.items():
        for is_prefix, levels in ((False, grants.exact), (True, grants.prefix)):
            for name, level in levels.items():
                yield RuleKey(resource, is_prefix, name), level


def merge_rules(rule_sets: Iterable[Rules]) -> Rules:
    """Merge the rules of several policies."""
    merged = empty_rules()
    for rules in rule_sets:
        _add_rules(merged, rules)
    return merged


def _add_rules(merged: Rules, rules: Rules) -> None:
    merged.limits.extend(rules.limits)
    for name, level in rules.cluster.items():
        _add_grant(merged.cluster, name, level)
    if rules.yielding or merged.yielding:
        for key, level in _named_grants(rules):
            _add_named_grant(merged, key, level, key in rules.yielding)
    else:  # The usual case, several times as fast.
        for kind, grants in rules.named.items():
            for name, level in grants.exact.items():
                _add_grant(merged.named[kind].exact, name, level)
            for name, level in grants.prefix.items():
                _add_grant(merged.named[kind].prefix, name, level)
    for block, inner in rules.blocks.items():
        _add_rules(merged.blocks.setdefault(block, empty_rules()), inner)
