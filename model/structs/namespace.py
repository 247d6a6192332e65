"""Namespaces: rows, requests and replies."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Wire
from model.go.time import GoTime
from model.structs.acl import ACLLink, ACLPolicy
from model.structs.base import Meta, Query


class NamespaceACLConfig(Wire, frozen=True):
    """The policies and roles of `default` that apply to all tokens of a namespace where their own rules are silent."""

    policy_defaults: list[ACLLink] | None = None
    role_defaults: list[ACLLink] | None = None

    @property
    def has_links(self) -> bool:
        """Whether there is any policy or role."""
        return bool(self.policy_defaults or self.role_defaults)


class NamespaceQuotas(Wire, frozen=True):
    """The most that a namespace may have in each datacenter; 0 is no limit. `key_bytes` counts names and values."""

    key_bytes: Annotated[int, OMIT] = 0
    instances: Annotated[int, OMIT] = 0
    sessions: Annotated[int, OMIT] = 0
    other_bytes: Annotated[int, OMIT, WIRE_OMIT] = 0
    """For all rows but keys; if it is 0, `instances` implies a limit."""


class NamespaceUsage(Wire, frozen=True):
    """What a namespace has in one datacenter, in the units of its quotas."""

    key_bytes: int = 0
    instances: int = 0
    sessions: int = 0
    other_bytes: int = 0


class Namespace(Wire, frozen=True):
    """A namespace; `name` is spelled. While it has `deleted_at`, its contents are being deleted."""

    name: str = ""
    description: Annotated[str, OMIT] = ""
    acls: Annotated[NamespaceACLConfig | None, OMIT] = None
    """Stays once it was written, even without links: Terraform's provider crashes if it is missing."""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    quotas: Annotated[NamespaceQuotas | None, OMIT] = None
    """A write without them keeps them, since Consul's clients lack the field."""
    usage: Annotated[NamespaceUsage | None, OMIT, WIRE_OMIT] = None
    """Only in the reply to a read that asks for it."""
    deleted_at: Annotated[GoTime | None, OMIT] = None
    partition: Annotated[str, OMIT, WIRE_OMIT] = ""
    create_index: int = 0
    modify_index: int = 0
    id: Annotated[str, HIDDEN] = ""
    """Tells a namespace from an earlier one with the same name; equal in all datacenters."""
    is_copy: Annotated[bool, HIDDEN] = False
    """Whether replication has written it here; only then may replication delete it."""


class NamespaceRequest(Wire, frozen=True):
    """The command about a namespace; `op` is "upsert", "mark-deleted" or "purge", which deletes `limit` rows."""

    datacenter: str = ""
    limit: int = 0
    op: str = ""
    policy: ACLPolicy | None = None
    """The first policy of the namespace, if this command creates it."""
    row: Namespace = Namespace()
    token: Annotated[str, HIDDEN] = ""


class NamespaceQuery(Query, frozen=True):
    """Arguments of the reads about namespaces."""

    datacenter: str = ""
    for_replication: bool = False
    """Asks for all rows as they are stored, or else for an error: a hidden one would look like a deleted one."""
    name: str = ""
    with_usage: bool = False


class IndexedNamespaces(Meta, frozen=True):
    """Reply of `Namespace.List`, and of `Namespace.Read` with at most one."""

    namespaces: list[Namespace] | None = None


class OlderClients(Wire, frozen=True):
    """Reply of `Namespace.OlderClients`: the client agents and the built-in proxies that lack namespaces."""

    agents: list[str] | None = None
    proxies: list[str] | None = None


class NamespaceStatus(Meta, frozen=True):
    """Reply of `Namespace.Status`."""

    enabled: bool = False
    id: str = ""
    """That of the namespace in the query; "" if it does not exist, or is being deleted."""
