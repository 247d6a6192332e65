"""Prepared queries: rows, requests and replies."""

from typing import Annotated

from model.codec.wire import HIDDEN, WIRE_OMIT, NamespaceReference, OwnNamespace, RequestNamespace, Wire
from model.structs.base import Meta, Query
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import QuerySource


class QueryFailoverTarget(Wire, frozen=True):
    """A failover target of a prepared query; without a namespace, it has that of the query."""

    datacenter: str = ""
    peer: str = ""
    namespace: NamespaceReference = ""


class QueryFailoverOptions(Wire, frozen=True):
    """The failover of a prepared query without results."""

    datacenters: list[str] | None = None
    nearest_n: int = 0
    targets: list[QueryFailoverTarget] | None = None


class QueryDNSOptions(Wire, frozen=True):
    """The DNS options of a prepared query."""

    ttl: str = ""


class QueryTemplateOptions(Wire, frozen=True):
    """The options of a template, which matches many names."""

    regexp: str = ""
    remove_empty_tags: bool = False
    type: str = ""


class ServiceQuery(Wire, frozen=True):
    """The criteria of a prepared query; without a namespace, it looks in `default`."""

    connect: bool = False
    failover: QueryFailoverOptions = QueryFailoverOptions()
    ignore_check_ids: list[str] | None = None
    near: str = ""
    node_meta: dict[str, str] | None = None
    only_passing: bool = False
    peer: str = ""
    sameness_group: Annotated[str, WIRE_OMIT] = ""
    service: str = ""
    service_meta: dict[str, str] | None = None
    tags: list[str] | None = None
    namespace: NamespaceReference = ""


class PreparedQuery(Wire, frozen=True):
    """A named query for services."""

    dns: QueryDNSOptions = QueryDNSOptions()
    id: str = ""
    name: str = ""
    service: ServiceQuery = ServiceQuery()
    session: str = ""
    template: QueryTemplateOptions = QueryTemplateOptions()
    token: str = ""
    create_index: int = 0
    modify_index: int = 0


class PreparedQueryRequest(Wire, frozen=True):
    """Arguments of `PreparedQuery.Apply`."""

    datacenter: str = ""
    has_expressions: Annotated[bool, WIRE_OMIT] = False
    """In the log: the template has operators or literals, and the leader has validated them."""
    op: str = ""
    query: PreparedQuery | None = None
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class PreparedQuerySpecificRequest(Query, frozen=True):
    """Arguments of `PreparedQuery.Get`."""

    datacenter: str = ""
    query_id: str = ""


class PreparedQueryExecuteRequest(Query, frozen=True):
    """Arguments of `PreparedQuery.Execute`, `PreparedQuery.Explain`."""

    agent: QuerySource = QuerySource()
    connect: bool = False
    datacenter: str = ""
    limit: int = 0
    query_id_or_name: str = ""
    source: QuerySource = QuerySource()


class PreparedQueryExecuteRemoteRequest(Query, frozen=True):
    """Arguments of `PreparedQuery.ExecuteRemote`."""

    connect: bool = False
    datacenter: str = ""
    limit: int = 0
    query: PreparedQuery = PreparedQuery()


class IndexedPreparedQueries(Meta, frozen=True):
    """Reply of `PreparedQuery.Get`, `PreparedQuery.List`."""

    queries: list[PreparedQuery] | None = None


class PreparedQueryExecuteResponse(Meta, frozen=True):
    """Reply of `PreparedQuery.Execute`, `PreparedQuery.ExecuteRemote`."""

    dns: QueryDNSOptions = QueryDNSOptions()
    datacenter: str = ""
    failovers: int = 0
    nodes: list[CheckServiceNode] | None = None
    peer_name: str = ""
    service: str = ""
    namespace: OwnNamespace = ""


class PreparedQueryExplainResponse(Meta, frozen=True):
    """Reply of `PreparedQuery.Explain`."""

    query: PreparedQuery = PreparedQuery()
