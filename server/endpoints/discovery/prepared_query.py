"""PreparedQuery: defines queries for services, and executes them, with failover to other datacenters."""

import random

import msgspec

from mesh.entries.sameness_groups import ENTERPRISE_ONLY
from mesh.services.metadata import pairs_problem
from model.acl.authorizer import Access
from model.catalog_rows import matches_meta
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import MalformedId, PermissionDenied, QueryNotFound, RpcError
from model.go.durations import DurationError, parse_duration
from model.go.ip import is_same_ip
from model.kinds import CRITICAL, PASSING
from model.names import NodeName
from model.namespaces import Stored, check_name, stored
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest, QuerySource
from model.structs.queries import (
    IndexedPreparedQueries,
    PreparedQuery,
    PreparedQueryExecuteRemoteRequest,
    PreparedQueryExecuteRequest,
    PreparedQueryExecuteResponse,
    PreparedQueryExplainResponse,
    PreparedQueryRequest,
    PreparedQuerySpecificRequest,
    ServiceQuery,
)
from server.compat.older_servers import record_use, require_current_servers
from server.endpoints.discovery.failover import execute_failover
from server.endpoints.discovery.health import filter_visible
from server.endpoints.discovery.sameness import expand_query, lacks_groups_and_namespaces, require_members
from server.endpoints.mesh.gateways import connect_instances
from server.query.authorizer import Authorizer, authorizer, scope
from server.query.context import Context
from server.query.imported_rows import rights_for_peer
from server.query.registry import follow_up, read, stored_token, write
from server.query.selection import sort_by_distance
from server.query.writes import propose, serialize_writes
from server.state.query_templates import check_expressions
from server.state.store import Store

REDACTED = "<hidden>"
_EXPRESSIONS = "templates with operators or literals"


@write("PreparedQuery.Apply")
@serialize_writes
async def apply(context: Context, args: PreparedQueryRequest) -> str:
    """Create (the reply is the new ID), update or delete a query."""
    query = args.query
    if query is None:
        raise RpcError("Must provide a prepared query")
    authz = authorizer(context, args)
    query = msgspec.structs.replace(query, session=query.session.lower())
    rows = context.fsm.store.queries.rows
    if args.op == "create":
        if query.id:
            raise RpcError("ID must be empty when creating a new prepared query")
        identifier = context.uuid()
        while identifier in rows:
            identifier = context.uuid()
        query = msgspec.structs.replace(query, id=identifier)
    else:
        try:
            _check_id(query.id)
        except RpcError as error:
            raise error.prefixed("Prepared Query lookup failed: ") from None
        old, _ = context.fsm.store.queries.get(query.id)
        if old is None:
            raise RpcError(f"Cannot modify non-existent prepared query: '{query.id}'")
        query = msgspec.structs.replace(query, id=old.id)
        if old.name or old.template.type:
            authz.require("query", "write", old.name)
        elif _is_foreign(context, authz, old, "write"):
            raise PermissionDenied()
    has_expressions = False
    if args.op in ("create", "update"):
        if query.name or query.template.type:
            authz.require("query", "write", query.name)
        try:
            _check_group(context.fsm.store, query.service)
            _check_definition(query)
            query = _assign_namespace(context, args, query)
            if has_expressions := check_expressions(query):
                require_current_servers(context, _EXPRESSIONS, LogFormat.RELEASE_0_9)
        except RpcError as error:
            raise error.prefixed("Invalid prepared query: ") from None
    elif args.op != "delete":
        raise RpcError(f"Unknown prepared query operation: {args.op}")
    try:
        _check_session(context, args, query)
        if has_expressions:
            await record_use(context, _EXPRESSIONS, LogFormat.RELEASE_0_9)
        request = msgspec.structs.replace(args, query=query, token="", namespace="", has_expressions=has_expressions)
        await propose(context, CommandType.PREPARED_QUERY, request, () if args.op == "delete" else [query])
    except RpcError as error:
        raise error.prefixed("raft apply failed: ") from None
    return query.id


def _check_id(query_id: str) -> None:
    if len(query_id) != 36:
        raise MalformedId().prefixed("failed prepared query lookup: index error: ")


def _check_definition(query: PreparedQuery) -> None:
    """Raise RpcError for an invalid definition."""
    if not query.name and not query.template.type and not query.session:
        raise RpcError("Must be bound to a session")
    if query.token == REDACTED:
        raise RpcError(f"Bad Token '{REDACTED}', it looks like a query definition with a redacted token was submitted")
    service = query.service
    if not service.service:
        raise RpcError("Must provide a Service name to query")
    failover = service.failover
    if failover.nearest_n < 0:
        raise RpcError(f"Bad NearestN '{failover.nearest_n}', must be >= 0")
    if failover.targets and (failover.nearest_n or failover.datacenters):
        raise RpcError("Targets cannot be populated with NearestN or Datacenters")
    if problem := pairs_problem(service.node_meta):
        raise RpcError(problem)
    if query.dns.ttl:
        try:
            ttl = parse_duration(query.dns.ttl)
        except DurationError as error:
            raise RpcError(f"Bad DNS TTL '{query.dns.ttl}': {error}") from None
        if ttl < 0:
            raise RpcError(f"DNS TTL '{ttl}', must be >=0")


def _check_group(store: Store, service: ServiceQuery) -> None:
    """Raise RpcError unless a query can use the sameness group that it names, if any."""
    if not service.sameness_group:
        return
    if lacks_groups_and_namespaces(store):
        raise RpcError(ENTERPRISE_ONLY)
    failover = service.failover
    if service.peer or failover.nearest_n or failover.datacenters or failover.targets:
        raise RpcError("Service.SamenessGroup cannot be set with Service.Peer or Service.Failover")
    require_members(store, service.sameness_group)


def _assign_namespace(context: Context, args: PreparedQueryRequest, query: PreparedQuery) -> PreparedQuery:
    """Return a query that names the call's namespace, unless it has one of its own. Raises RpcError."""
    store, service = context.fsm.store, query.service
    namespace, authz = scope(context, args, args.namespace)
    if namespace and not service.namespace:
        service = msgspec.structs.replace(service, namespace=namespace)
    references = {"Service.Namespace": service.namespace}
    for position, target in enumerate(service.failover.targets or ()):
        references[f"Service.Failover.Targets[{position}].Namespace"] = target.namespace
    for field, name in references.items():
        try:
            if stored(name):
                store.namespaces.require_enabled("create one with `lictor namespace create`")
            if not (query.template.type and "${" in name):
                check_name(name)
        except RpcError as error:
            raise error.prefixed(f"{field}: ") from None
    target_namespace = stored(service.namespace)
    # An unnamed query needs no permission, so only a caller that can see into a namespace learns that it is missing.
    is_local = not service.peer and "${" not in target_namespace
    if is_local and authz.within(target_namespace).service_read(service.service):
        store.namespaces.require_writable(target_namespace)
    return msgspec.structs.replace(query, service=service)


def _check_session(context: Context, args: PreparedQueryRequest, query: PreparedQuery) -> None:
    """Raise the error for an unknown session if the query's is in another namespace, and hidden from the caller."""
    session = context.fsm.store.sessions.rows.get(query.session)
    namespace, authz = scope(context, args, args.namespace)
    if session is None or session.namespace == namespace:
        return
    if not authz.within(session.namespace).allowed("session", "read", session.node):
        raise RpcError(f'invalid session "{query.session}"')


def _is_foreign(context: Context, authz: Authorizer, query: PreparedQuery, access: Access) -> bool:
    """Return whether a query's session is in another namespace than the token, which lacks an access to it.

    Within a namespace the ID of an unnamed query is enough, as in Consul. It is also a DNS name, so others may know it.
    """
    session = context.fsm.store.sessions.rows.get(query.session)
    if session is None or session.namespace == authz.home:
        return False
    return not authz.within(session.namespace).allowed("session", access, session.node)


def _redact_token(query: PreparedQuery, authz: Authorizer) -> PreparedQuery:
    if query.token and not authz.allowed("acl", "write"):
        return msgspec.structs.replace(query, token=REDACTED)
    return query


def _can_read(query: PreparedQuery, authz: Authorizer) -> bool:
    """Return whether a token may read a query; unnamed queries need permission to manage tokens, or their ID."""
    if authz.allowed("acl", "write"):
        return True
    return bool(query.name or query.template.type) and authz.allowed("query", "read", query.name)


@read("PreparedQuery.Get")
def get(context: Context, args: PreparedQuerySpecificRequest, watch: Watch | None) -> IndexedPreparedQueries:
    """Return one query by its ID."""
    _check_id(args.query_id)
    authz = authorizer(context, args)
    query, index = context.fsm.store.queries.get(args.query_id, watch)
    if query is None:
        raise QueryNotFound()
    needs_permission = query.name or query.template.type or _is_foreign(context, authz, query, "read")
    if needs_permission and not _can_read(query, authz):
        raise PermissionDenied()
    return IndexedPreparedQueries(queries=[_redact_token(query, authz)], index=index)


@read("PreparedQuery.List")
def list_queries(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedPreparedQueries:
    """Return all queries."""
    authz = authorizer(context, args)
    rows, index = context.fsm.store.queries.list_all(watch)
    seen = [_redact_token(row, authz) for row in rows if _can_read(row, authz)]
    hidden = any(not _can_read(row, authz) for row in rows if row.name or row.template.type)
    return IndexedPreparedQueries(queries=seen, index=index, results_filtered_by_acls=hidden)


def _resolve(context: Context, args: PreparedQueryExecuteRequest) -> PreparedQuery:
    query = context.fsm.store.queries.resolve(args.query_id_or_name, args.agent.segment)
    if query is None:
        raise QueryNotFound()
    return query


@read("PreparedQuery.Explain")
def explain(context: Context, args: PreparedQueryExecuteRequest, watch: Watch | None) -> PreparedQueryExplainResponse:
    """Return the rendered query that a name resolves to."""
    authz = authorizer(context, args)
    query = _resolve(context, args)
    if not _can_read(query, authz):
        raise PermissionDenied()
    return PreparedQueryExplainResponse(query=_redact_token(query, authz))


@stored_token("PreparedQuery.Execute")
def find_query_token(context: Context, args: PreparedQueryExecuteRequest) -> str:
    """Return the token of the query that a name resolves to, without rendering a template."""
    query = context.fsm.store.queries.find(args.query_id_or_name)
    return query.token if query is not None else ""


@read("PreparedQuery.Execute")
def execute(context: Context, args: PreparedQueryExecuteRequest, watch: Watch | None) -> PreparedQueryExecuteResponse:
    """Return the local instances that a query matches, in random order or nearest first."""
    query = expand_query(context.fsm.store, _resolve(context, args), context.datacenter)
    authz = authorizer(context, query if query.token else args)
    service = query.service
    if args.connect:
        service = msgspec.structs.replace(service, connect=True)
    nodes, hidden = _find_healthy(context, service, authz)
    store = context.fsm.store
    source = _distance_source(store, service, args)
    nodes = sort_by_distance(store, source, nodes, [row.node.node if row.node else "" for row in nodes])
    if source.node:  # A node is nearest to itself, even without a coordinate.
        nodes.sort(key=lambda row: row.node is None or NodeName(row.node.node) != NodeName(source.node))
    if args.limit > 0:
        nodes = nodes[: args.limit]
    return PreparedQueryExecuteResponse(
        service=service.service,
        nodes=nodes,
        dns=query.dns,
        datacenter="" if service.peer else context.datacenter,
        peer_name=service.peer,
        results_filtered_by_acls=hidden,
        namespace=stored(service.namespace),
    )


@follow_up("PreparedQuery.Execute")
async def execute_with_failover(
    context: Context, args: PreparedQueryExecuteRequest, result: PreparedQueryExecuteResponse
) -> PreparedQueryExecuteResponse:
    """Return the local result of a query, or that of its failover targets when it is empty."""
    if result.nodes:
        return result
    query = expand_query(context.fsm.store, _resolve(context, args), context.datacenter)

    def find_here(peer: str, namespace: Stored) -> list[CheckServiceNode]:
        service = msgspec.structs.replace(
            query.service, peer=peer, namespace=namespace, connect=args.connect or query.service.connect
        )
        nodes, _ = _find_healthy(context, service, authorizer(context, query if query.token else args))
        return nodes[: args.limit] if args.limit > 0 else nodes

    return await execute_failover(context, args, query, result, find_here)


@stored_token("PreparedQuery.ExecuteRemote")
def find_remote_token(context: Context, args: PreparedQueryExecuteRemoteRequest) -> str:
    """Return the token of another datacenter's query."""
    return args.query.token


@read("PreparedQuery.ExecuteRemote")
def execute_remote(
    context: Context, args: PreparedQueryExecuteRemoteRequest, watch: Watch | None
) -> PreparedQueryExecuteResponse:
    """Return the local instances that another datacenter's query matches."""
    service = args.query.service
    if args.connect:
        service = msgspec.structs.replace(service, connect=True)
    nodes, hidden = _find_healthy(context, service, authorizer(context, args.query if args.query.token else args))
    return PreparedQueryExecuteResponse(
        service=service.service,
        nodes=nodes[: args.limit] if args.limit > 0 else nodes,
        dns=args.query.dns,
        datacenter=context.datacenter,
        results_filtered_by_acls=hidden,
        namespace=stored(service.namespace),
    )


def _find_healthy(context: Context, service: ServiceQuery, authz: Authorizer) -> tuple[list[CheckServiceNode], bool]:
    """Return the healthy instances that a query matches, in random order, and whether the token hid some."""
    check_name(service.namespace)  # A template may have taken it from the caller.
    namespace = stored(service.namespace)
    catalog = context.fsm.store.catalog.for_peer(service.peer.lower()).within(namespace)
    if service.connect:
        instances, _ = connect_instances(context.fsm.store, ServiceRef(service.service, namespace), None, service.peer)
    else:
        instances, _ = catalog.service_instances(service.service)
    rows = catalog.with_checks(instances)
    rights = rights_for_peer(context.fsm.store, authz.within(namespace), service.peer, None)
    seen = filter_visible(rows, rights)  # Before any other criterion; see `selection.py`.
    healthy = [row for row in seen if _matches(row, service)]
    random.Random(context.random()).shuffle(healthy)
    return healthy, len(seen) < len(rows)


def _matches(row: CheckServiceNode, criteria: ServiceQuery) -> bool:
    if row.node is None or row.service is None:
        return False
    ignored = criteria.ignore_check_ids or ()
    for check in row.checks or ():
        is_failing = check.status == CRITICAL or (criteria.only_passing and check.status != PASSING)
        if is_failing and check.check_id not in ignored:
            return False
    if not matches_meta(row.node.meta, criteria.node_meta) or not matches_meta(row.service.meta, criteria.service_meta):
        return False
    instance_tags = {tag.lower() for tag in row.service.tags or ()}
    for tag in criteria.tags or ():
        if tag.startswith("!"):
            if tag[1:].lower() in instance_tags:
                return False
        elif tag.lower() not in instance_tags:
            return False
    return True


def _distance_source(store: Store, service: ServiceQuery, args: PreparedQueryExecuteRequest) -> QuerySource:
    """Return the node from which distances are measured: the caller's choice, else that of the query."""
    node_name = args.source.node or service.near
    if node_name == "_ip":
        address = args.source.ip
        node_name = next(
            (node.node for node in store.catalog.nodes if address and is_same_ip(node.address, address)), ""
        )
        node_name = node_name or args.agent.node
    elif node_name == "_agent":
        node_name = args.agent.node
    return QuerySource(node=node_name)
