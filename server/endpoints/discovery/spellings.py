"""Resolves the IDs of services and checks to their stored spelling, before a command goes into the log.

The log is case-sensitive. So is an agent, which would take a row in another spelling for a stranger's and deregister
it. Writes on a node with an agent therefore keep their IDs; reads and sessions are resolved on all nodes.
"""

from msgspec.structs import replace

from model.kinds import SERF_HEALTH
from model.names import NodeName
from model.namespaces import Stored, stored
from model.structs.catalog import HealthCheck, NodeService
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from model.structs.session import Session
from model.structs.txn import TxnOp
from server.state.catalog import Catalog

Written = dict[tuple[Stored, NodeName, str], str]


class Spellings:
    """The IDs in the catalog, and those that one request has written so far. An exact match always comes first."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._services: Written = {}
        self._checks: Written = {}

    def resolve_registration(self, request: RegisterRequest) -> RegisterRequest:
        """Return a prepared registration with the stored IDs."""
        if self._has_agent(request.node):
            return request
        service = request.service and self._resolve_service(request.node, request.service)
        return replace(request, service=service, checks=list(map(self._resolve_check, request.checks or ())) or None)

    def resolve_deregistration(self, request: DeregisterRequest, namespace: Stored) -> DeregisterRequest:
        """Return a deregistration with the stored IDs."""
        if self._has_agent(request.node):
            return request
        service_id = self._service_id(namespace, request.node, request.service_id)
        return replace(
            request, service_id=service_id, check_id=self._check_id(namespace, request.node, request.check_id)
        )

    def resolve_operation(self, op: TxnOp) -> TxnOp:
        """Return an operation, which is in its namespace already, with the stored IDs."""
        if op.service is not None and (op.service.verb == "get" or not self._has_agent(op.service.node)):
            return replace(
                op, service=replace(op.service, service=self._resolve_service(op.service.node, op.service.service))
            )
        if op.check is not None and (op.check.verb == "get" or not self._has_agent(op.check.check.node)):
            return replace(op, check=replace(op.check, check=self._resolve_check(op.check.check)))
        return op

    def resolve_session(self, session: Session) -> Session:
        """Return a session with the stored IDs of its checks."""

        def resolve(check_ids: list[str] | None) -> list[str] | None:
            return check_ids and [self._check_id("", session.node, check_id) for check_id in check_ids]

        service_checks = session.service_checks and [
            replace(check, id=self._check_id(stored(check.namespace or session.namespace), session.node, check.id))
            for check in session.service_checks
        ]
        return replace(
            session,
            checks=resolve(session.checks),
            node_checks=resolve(session.node_checks),
            service_checks=service_checks,
        )

    def _has_agent(self, node: str) -> bool:
        return self._catalog.check(node, SERF_HEALTH) is not None

    def _resolve_service(self, node: str, service: NodeService) -> NodeService:
        return replace(service, id=self._service_id(service.namespace, node, service.id))

    def _resolve_check(self, check: HealthCheck) -> HealthCheck:
        service_id = self._service_id(check.namespace, check.node, check.service_id)
        return replace(
            check, check_id=self._check_id(check.namespace, check.node, check.check_id), service_id=service_id
        )

    def _service_id(self, namespace: Stored, node: str, service_id: str) -> str:
        tables = self._catalog.within(namespace)
        stored_id = tables.spell_service_id(node, service_id)
        if tables.instance(node, stored_id) is not None:
            return stored_id
        return self._services.setdefault((namespace, NodeName(node), service_id.lower()), service_id)

    def _check_id(self, namespace: Stored, node: str, check_id: str) -> str:
        tables = self._catalog.within(namespace)
        stored_id = tables.spell_check_id(node, check_id)
        if tables.check(node, stored_id) is not None:
            return stored_id
        return self._checks.setdefault((namespace, NodeName(node), check_id.lower()), check_id)
