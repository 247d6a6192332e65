"""Namespaces: rows, requests and replies."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Wire
from model.go.time import GoTime
from model.structs.acl import ACLLink
from model.structs.base import Meta, Query


class NamespaceACLConfig(Wire, frozen=True):
    """The policies and roles of `default` that apply to all tokens of a namespace where their own rules are silent."""

    policy_defaults: list[ACLLink] | None = None
    role_defaults: list[ACLLink] | None = None


class Namespace(Wire, frozen=True):
    """A namespace; `name` is spelled. While it has `deleted_at`, its contents are being deleted."""

    name: str = ""
    description: Annotated[str, OMIT] = ""
    acls: Annotated[NamespaceACLConfig | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    deleted_at: Annotated[GoTime | None, OMIT] = None
    partition: Annotated[str, OMIT, WIRE_OMIT] = ""
    create_index: int = 0
    modify_index: int = 0


class NamespaceRequest(Wire, frozen=True):
    """The command about a namespace; `op` is "upsert", "mark-deleted" or "purge", which deletes `limit` rows."""

    datacenter: str = ""
    limit: int = 0
    op: str = ""
    row: Namespace = Namespace()
    token: Annotated[str, HIDDEN] = ""


class NamespaceQuery(Query, frozen=True):
    """Arguments of the reads about namespaces."""

    datacenter: str = ""
    name: str = ""


class IndexedNamespaces(Meta, frozen=True):
    """Reply of `Namespace.List`, and of `Namespace.Read` with at most one."""

    namespaces: list[Namespace] | None = None


class NamespaceStatus(Meta, frozen=True):
    """Reply of `Namespace.Status`."""

    enabled: bool = False
