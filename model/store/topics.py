"""Every topic that a read can track and a command can touch.

A read that tracks another topic than its writer touches would never wake, and its cached reply would stay stale. So
both sides take their topics from here, and no other module builds one.
"""

from collections.abc import Collection, Iterator
from itertools import accumulate, repeat

from model.acl.authorizer import ANONYMOUS_SECRET
from model.names import EntryKey, NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE, Spelled, Stored
from model.store.row_keys import VirtualIpKey

Topic = tuple[str, ...]
"""A kind, followed by the names that narrow it."""

EVERYTHING: Topic = ("*",)
"""Recorded when the whole state is replaced."""
READY_SERVERS: Topic = ("ready-servers",)
"""Touched by gossip and by autopilot's observations, not by a command."""

# Namespaces. The topics of keys, sessions and the catalog are those of `default`, until `within` narrows them.

NAMESPACES: Topic = ("namespaces",)


def namespace(spelled: Spelled) -> Topic:
    """Return the topic of a namespace's own row."""
    return "namespace", spelled


def within(stored: Stored, topic: Topic) -> Topic:
    """Return a topic in one namespace."""
    return (*topic, stored) if stored else topic


def tracked_in(stored: Stored, *tracked: Topic) -> tuple[Topic, ...]:
    """Return what a read tracks for topics in a namespace, or in all."""
    narrowed = tuple(within(stored, topic) for topic in tracked) if stored else tracked
    return narrowed + tracked if stored == ANY_NAMESPACE else narrowed


def touched_in(stored: Stored, *touched: Topic) -> tuple[Topic, ...]:
    """Return what a command touches for topics in a namespace."""
    return tuple((*topic, scope) for topic in touched for scope in (stored, ANY_NAMESPACE)) if stored else touched


# Keys. A change wakes the watches on its key, and those on each prefix of it.

KEY_KIND, PREFIX_KIND, TREE_KIND = "kv", "kv/", "kv*"
KEY_HISTORY: Topic = ("kv-history",)
KEY_HISTORY_SETTINGS: Topic = ("kv-history-settings",)


def key(name: str) -> Topic:
    """Return the topic of one key."""
    return KEY_KIND, name


def prefix(text: str) -> Topic:
    """Return the topic that a read tracks for all keys with a prefix."""
    return PREFIX_KIND, text


def tree(text: str) -> Topic:
    """Return the topic that a command touches for all keys with a prefix, when they are too many to touch each."""
    return TREE_KIND, text


def enclosing_prefixes(touched: Topic) -> Iterator[Topic]:
    """Return the topics of all prefixes of a touched key."""
    return zip(repeat(PREFIX_KIND), accumulate(touched[1], initial=""), *map(repeat, touched[2:]))


def overlaps_tree(tracked: Topic, touched: Topic) -> bool:
    """Return whether a tracked key or prefix has keys in common with a touched tree."""
    if tracked[2:] != touched[2:]:
        return False
    if tracked[0] == PREFIX_KIND and touched[1].startswith(tracked[1]):
        return True
    return tracked[0] in (KEY_KIND, PREFIX_KIND) and tracked[1].startswith(touched[1])


def has_key_below(tracked: Collection[Topic], touched: Collection[Topic]) -> bool:
    """Return whether a touched key begins with a tracked prefix."""
    prefixes = [topic for topic in tracked if topic[0] == PREFIX_KIND]
    keys = (topic for topic in touched if topic[0] == KEY_KIND) if prefixes else ()
    return any(name[1].startswith(start[1]) and name[2:] == start[2:] for name in keys for start in prefixes)


# Sessions

SESSIONS: Topic = ("sessions",)


def session(session_id: str) -> Topic:
    """Return the topic of one session."""
    return "session", session_id


def node_sessions(name: NodeName) -> Topic:
    """Return the topic of a node's sessions."""
    return "node-sessions", name


# The catalog. Imported nodes and services share their topics with this cluster's own.

NODES: Topic = ("nodes",)
SERVICES: Topic = ("services",)
CHECKS: Topic = ("checks",)
COORDINATES: Topic = ("coordinates",)
NODE_CHECKS: Topic = ("node-checks",)
"""The checks that belong to no service, which all namespaces share."""
GATEWAY_LINKS: Topic = ("gateway-services",)
PEER_VIRTUAL_IPS: Topic = ("peer-virtual-ips",)


def node(name: NodeName) -> Topic:
    """Return the topic of a node with its instances and checks."""
    return "node", name


def node_itself(name: NodeName) -> Topic:
    """Return the topic of what all namespaces share of a node: its row, and its own checks."""
    return "node-itself", name


def service(name: ServiceName) -> Topic:
    """Return the topic of a service's instances, with their nodes and checks."""
    return "service", name


def node_without_checks(name: NodeName) -> Topic:
    """Return the topic of a node with its instances."""
    return "node-without-checks", name


def service_without_checks(name: ServiceName) -> Topic:
    """Return the topic of a service's instances with their nodes."""
    return "service-without-checks", name


def connect(name: ServiceName) -> Topic:
    """Return the topic of a service's proxies and native instances, with their nodes and checks."""
    return "connect", name


def service_kind(kind: str) -> Topic:
    """Return the topic of all instances of a kind, with their nodes and checks."""
    return "kind", kind


def gateway_links(name: ServiceName) -> Topic:
    """Return the topic of the links from a gateway, or to a service, with a name."""
    return "gateway-links", name


def coordinate(name: NodeName) -> Topic:
    """Return the topic of a node's network coordinates."""
    return "coordinate", name


def virtual_ip(row_key: VirtualIpKey) -> Topic:
    """Return the topic of a service's virtual address."""
    return "virtual-ip", *row_key


# Configuration entries. The topics of several entries are those of `default`, until `within` narrows them.

ENTRIES: Topic = ("config",)


def entries_of_kind(kind: str) -> Topic:
    """Return the topic of all entries of a kind."""
    return "config-kind", kind


def entry(row_key: EntryKey) -> Topic:
    """Return the topic of one entry."""
    return "config-entry", *row_key


def intentions_to(name: ServiceName) -> Topic:
    """Return the topic of the intentions with a destination."""
    return "intentions", name


MESH_WIDE_POLICIES: Topic = ("mesh-wide-policies",)
"""The workload policies that select proxies of all namespaces."""


def policies_inviting(key: str) -> Topic:
    """Return the topic of the workload policies that may open something to the callers with a key."""
    return "policies-inviting", key


def intentions_from(stored: Stored) -> Topic:
    """Return the topic of the intentions whose source is in a namespace, or for "*" is `*/*`."""
    return "intentions-from", stored


def upstream_inputs(part: str, stored: Stored) -> Topic:
    """Return the topic of a part of `server.state.upstream_inputs` in a namespace, or for "*" in any."""
    return "upstream-inputs", part, stored


# Access control. A reply depends on the rights of its token, besides its rows.

RIGHTS: Topic = ("acl",)
"""Touched by changes that may affect the rights of many tokens of `default`: policies, roles, a new default."""
TOKENS: Topic = ("acl-tokens",)
POLICIES: Topic = ("acl-policies",)
ROLES: Topic = ("acl-roles",)
AUTH_METHODS: Topic = ("acl-auth-methods",)
BINDING_RULES: Topic = ("acl-binding-rules",)


def rights_in(stored: Stored) -> Topic:
    """Return the topic that is to the tokens of a namespace what `RIGHTS` is to those of `default`."""
    return ("acl-rights", stored) if stored else RIGHTS


def token_rights(secret: str) -> Topic:
    """Return the topic that is touched when the rights of one token change by its own row."""
    return "acl", secret or ANONYMOUS_SECRET


def token(accessor: str) -> Topic:
    """Return the topic of a token's row."""
    return "acl-token", accessor


# The rest of the cluster's state

CA_ROOTS: Topic = ("connect-ca-roots",)
FEDERATION_STATES: Topic = ("federation-states",)
METADATA: Topic = ("system-metadata",)
PEERINGS: Topic = ("peering",)
PREPARED_QUERIES: Topic = ("prepared-queries",)
TRUST_BUNDLES: Topic = ("peering-trust-bundles",)


def prepared_query(query_id: str) -> Topic:
    """Return the topic of one prepared query; the case of its ID does not matter."""
    return "query", query_id.lower()
