"""The interface for checking a token's permissions."""

from typing import Final, Literal, Protocol

from model.namespaces import Stored

# Not enumerations: the type checker finds a misspelling in a literal too, and a check costs no attribute lookup.
Resource = Literal[
    "acl",
    "agent",
    "event",
    "intention",
    "key",
    "keyring",
    "mesh",
    "namespace",
    "node",
    "operator",
    "peering",
    "query",
    "service",
    "session",
]
Access = Literal["read", "list", "write", "write-prefix"]

ANONYMOUS_SECRET = "anonymous"
"""The secret of the token that stands in when a request has none."""


class Authorizer(Protocol):
    """Checks one token's permissions in one namespace, which is `default` until `within` has chosen another.

    Every method takes a resource's name and returns whether access is allowed. What all namespaces share (nodes,
    agents, `operator` …) is decided alike in each, but a node may also be read by the rules for the chosen namespace.
    """

    @property
    def home(self) -> Stored:
        """The token's own namespace."""

    @property
    def accessor(self) -> str:
        """The token's accessor ID; "" without access control."""

    @property
    def account(self) -> str:
        """The Kubernetes service account that the token's certificates name, as `NAMESPACE/NAME`; "" for none."""

    def within(self, namespace: Stored) -> "Authorizer":
        """Return the permissions in a namespace; for "*" those that hold in every namespace."""

    @property
    def allows_all(self) -> bool:
        """Whether all access except to "acl" is allowed in every namespace, so that rows need not be checked."""

    @property
    def reads_metrics(self) -> bool:
        """Whether the metrics of all agents and services may be read, by the rule `model.scrapes.METRICS_AGENT`."""

    def allowed(self, resource: Resource, access: Access, name: str = "") -> bool:
        """Return whether `access` ("read", "list" …) to a resource ("key", "service", "operator" …) is allowed.

        The resource "namespace" is the definition of the one with that name, whichever is chosen. Writing it takes
        `operator = "write"`, or `policy = "write"` in its block; for reading, any access inside it is enough too.
        """

    def allowed_anywhere(self, resource: Resource, access: Access, name: str = "") -> bool:
        """Return whether `access` to a resource is allowed in any namespace, existing or not."""

    def allowed_every(self, resource: Resource, access: Access) -> bool:
        """Return whether `access` to all resources of a kind is allowed, whatever their names."""

    def allowed_some(self, resource: Resource, access: Access) -> bool:
        """Return whether `access` to any resource of a kind is allowed."""

    def has_rule_for_some_anywhere(self, resource: Resource, access: Access) -> bool:
        """Like `allowed_some_anywhere`, but the default policy does not count."""

    def has_rule_for_some(self, resource: Resource, access: Access) -> bool:
        """Like `allowed_some`, but the default policy does not count."""

    def allowed_some_anywhere(self, resource: Resource, access: Access) -> bool:
        """Return whether `access` to any resource of a kind is allowed in any namespace."""

    def key_read(self, key: str) -> bool:
        """Return whether a key may be read."""

    def key_read_below(self, prefix: str) -> bool:
        """Return whether every key that begins with a prefix may be read."""

    def node_read(self, node: str) -> bool:
        """Return whether a node may be read."""

    def service_read(self, service: str) -> bool:
        """Return whether a service may be read."""

    def session_read(self, node: str) -> bool:
        """Return whether the sessions of a node may be read."""

    def require(self, resource: Resource, access: Access, name: str = "") -> None:
        """Raise RpcError with Consul's text ("Permission denied …") unless it is allowed."""

    def require_every(self, resource: Resource, access: Access) -> None:
        """Raise RpcError unless `access` to all resources of a kind is allowed."""


class AllowAll:
    """The authorizer used when ACLs are disabled."""

    allows_all = reads_metrics = True
    home: Final = ""
    accessor = account = ""

    def within(self, namespace: Stored) -> "AllowAll":
        """Return itself."""
        return self

    def allowed(self, *_: str, **__: str) -> bool:
        """Return True."""
        return True

    def require(self, *_: str, **__: str) -> None:
        """Do nothing."""

    allowed_every = allowed_some = key_read = key_read_below = node_read = service_read = session_read = allowed
    allowed_anywhere = allowed_some_anywhere = has_rule_for_some = has_rule_for_some_anywhere = allowed
    require_every = require


ALLOW_ALL = AllowAll()
