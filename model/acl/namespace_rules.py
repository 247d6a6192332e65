"""Where the rules of a policy apply once there are namespaces, and the limits on those outside `default`.

Rules outside a block are for the policy's own namespace. Only the policies of `default` reach into others, and only
rules for `default` decide on what all namespaces share.
Source: https://developer.hashicorp.com/consul/docs/security/acl/acl-rules#namespace-rules.
"""

import msgspec

from model.acl.hashes import policy_hash
from model.acl.identities import BUILTIN_POLICIES, GLOBAL_MANAGEMENT_ID
from model.acl.rules import (
    Block,
    Grants,
    Level,
    Rules,
    RulesError,
    empty_rules,
    merge_rules,
    parse_rules,
    parse_stored_rules,
)
from model.namespaces import DEFAULT_NAMESPACE, Stored
from model.structs.acl import ACLPolicy

NAMESPACED_RESOURCES = ("acl", "intention", "key", "service", "session")
"""The resources of which each namespace has its own."""
_EVERY_NAMESPACE = Block("", True)

MANAGEMENT_POLICY_NAME = "namespace-management"
_MANAGEMENT_RULES = """
acl = "write"
key_prefix "" {
\tpolicy = "write"
}
node_prefix "" {
\tpolicy = "read"
}
service_prefix "" {
\tpolicy = "write"
\tintentions = "write"
}
session_prefix "" {
\tpolicy = "write"
}"""


def management_policy(policy_id: str, namespace: Stored) -> ACLPolicy:
    """Return the `namespace-management` policy of a new namespace, ready to be stored."""
    policy = ACLPolicy(
        id=policy_id,
        name=MANAGEMENT_POLICY_NAME,
        description="Grants read and write access to everything in this namespace",
        rules=_MANAGEMENT_RULES,
        namespace=namespace,
    )
    return msgspec.structs.replace(policy, hash=policy_hash(policy))


def has_namespace_rules(policy: ACLPolicy) -> bool:
    """Return whether a stored policy has rules that are ignored until namespaces are enabled."""
    text = policy.rules.casefold()
    if not any(word in text for word in ("namespace", "partition", "\\")):
        return False  # Without parsing it.
    try:
        blocks = parse_stored_rules(policy.rules).blocks
    except RulesError:
        return False
    return any(rules != empty_rules() for rules in blocks.values())


def check_policy_rules(text: str, namespace: Stored) -> Rules:
    """Parse the rules for a policy in a namespace. Raises RulesError if it may not have them."""
    rules = parse_rules(text, with_namespaces=True)
    if namespace:
        _check_unshared(rules, f'in the namespace "{namespace}"')
    for block, inner in rules.blocks.items():
        if namespace and block != Block(namespace, False):
            raise RulesError(f'Invalid rules: {block}: only policies in "default" may reach into other namespaces')
        if namespace and "namespace" in inner.cluster:
            raise RulesError(f'Invalid rules: {block}: only policies in "default" may set a namespace\'s own policy')
        if not block.covers(DEFAULT_NAMESPACE):
            _check_unshared(inner, f"in {block}")
    return rules


def _check_unshared(rules: Rules, where: str) -> None:
    """Raise RulesError if there are rules about what all namespaces share, other than for reading nodes."""
    nodes = rules.named["node"]
    if Level.WRITE in (*nodes.exact.values(), *nodes.prefix.values()):
        raise RulesError(f'Invalid rules: node rules with "write" are not allowed {where}: all namespaces share nodes')
    for kind in (*rules.cluster, *(kind for kind, grants in rules.named.items() if any(grants))):
        if kind not in (*NAMESPACED_RESOURCES, "namespace", "node"):
            raise RulesError(f"Invalid rules: {kind} rules are not allowed {where}: they concern the whole cluster")


def effective_rules(policy: ACLPolicy, rules: Rules, has_namespaces: bool) -> Rules:
    """Return the parsed `rules` of a policy as a policy of `default` would write them."""
    if policy.namespace:
        own = Block(policy.namespace, False)
        confined = _confine(merge_rules((rules, rules.blocks[own])) if own in rules.blocks else rules)
        return empty_rules()._replace(blocks={own: confined})
    if policy.id in BUILTIN_POLICIES:
        return in_every_namespace(rules, Level.WRITE if policy.id == GLOBAL_MANAGEMENT_ID else Level.READ)
    return rules if has_namespaces or not rules.blocks else rules._replace(blocks={})


def in_every_namespace(rules: Rules, level: Level) -> Rules:
    """Return rules that also apply in all other namespaces, with a `level` for the namespaces' own definitions."""
    everywhere = rules._replace(cluster={**rules.cluster, "namespace": level}, blocks={})
    return rules._replace(blocks={_EVERY_NAMESPACE: everywhere})


def _confine(rules: Rules) -> Rules:
    """Return what a policy outside `default` can grant, whether or not its rules were validated."""
    named = empty_rules().named
    named.update((kind, grants) for kind, grants in rules.named.items() if kind in NAMESPACED_RESOURCES)
    named["node"] = Grants(
        *({name: min(level, Level.READ) for name, level in part.items()} for part in rules.named["node"])
    )
    cluster = {name: level for name, level in rules.cluster.items() if name == "acl"}
    return Rules(named, cluster, {}, rules.yielding, rules.limits)
