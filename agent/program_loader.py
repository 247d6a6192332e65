"""Loads `agent.proxyless`, and protobuf with it, when the first gRPC program with a valid token connects."""

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING

from agent.proxies.envoy_binary import advise_installation
from agent.proxies.monitoring.subjects import identify_client
from agent.proxies.xds_server import XdsServer
from agent.proxies.xds_stream import refusal_code
from eventloop.imports import import_in_thread
from eventloop.tasks import Tasks
from mesh.explain.facts import ProxyQuery, ProxyReport
from mesh.services.native import CREDENTIALS_METHOD, DISCOVERY_METHOD, SUBJECT_HEADER, is_grpc_program
from model.errors import AccessDenied, PermissionDenied, RpcError
from model.structs.catalog import Node
from model.structs.proxy_status import TOKEN_REFUSED
from rpc.grpc.deferred_handler import DeferredHandler
from rpc.grpc.server import Call, Handler, Method
from rpc.grpc.status import CallError, Code

if TYPE_CHECKING:
    from agent.proxyless.registry import GrpcPrograms


class ProgramLoader:
    """The agent's way to its gRPC programs."""

    def __init__(self, xds_server: XdsServer, node: Node, domains: Collection[str], tasks: Tasks) -> None:
        self._xds_server, self._node, self._domains, self._tasks = xds_server, node, domains, tasks
        self._programs: GrpcPrograms | None = None

    def list_methods(self) -> dict[str, Method]:
        """Return the gRPC methods for programs."""
        names = DISCOVERY_METHOD, CREDENTIALS_METHOD
        return {name: partial(DeferredHandler, partial(self._open_stream, name)) for name in names}

    async def _open_stream(self, method: str, call: Call) -> Handler:
        if SUBJECT_HEADER not in call.metadata:
            raise CallError(Code.UNIMPLEMENTED, "this is only for `lictor connect grpc`; Envoy needs DELTA_GRPC")
        try:
            authorizer = await self._xds_server.tokens.authorizer(call.token)
            if not authorizer.allowed_some_anywhere("service", "write"):
                raise PermissionDenied("the token may not write any service")
            return (await self._load()).open_stream(method, call, authorizer)
        except RpcError as error:
            refusal, monitor = CallError(refusal_code(error), error.text), self._xds_server.monitor
            record = monitor.find_records(identify_client(call.token, call.metadata[SUBJECT_HEADER])).get("")
            if record is None or not isinstance(error, AccessDenied):
                raise refusal from None
        monitor.note_refusal(record, f"{TOKEN_REFUSED}: {refusal.text}")
        if method != DISCOVERY_METHOD or not record.closed:
            raise refusal
        return (await self._load()).open_closing_stream(call, record, refusal)

    async def _load(self) -> "GrpcPrograms":
        try:
            await import_in_thread("agent.proxyless.registry")
        except ImportError:
            problem = f"the agent lacks the messages of xDS. Install them: {advise_installation()}"
            raise CallError(Code.FAILED_PRECONDITION, problem) from None
        if self._programs is None:
            from agent.proxyless.registry import GrpcPrograms

            self._programs = GrpcPrograms(self._xds_server, self._domains)
            self._tasks.keep("rechecking the tokens of gRPC programs", self._programs.recheck_tokens_forever)
        return self._programs

    @property
    def has_local_programs(self) -> bool:
        """Whether the program of one of this agent's instances is connected."""
        return self._programs is not None and self._programs.has_local_programs

    async def report(self, query: ProxyQuery) -> list[ProxyReport]:
        """Return the reports on a service's programs, also on those of this agent that are not connected."""
        reports = await self._programs.report(query, self._node) if self._programs is not None else []
        connected = {report.id for report in reports if report.node == self._node.node}
        return reports + [
            ProxyReport(node=self._node.node, id=instance.id)
            for instance in self._xds_server.registered.services.values()
            if (instance.service, instance.namespace) == (query.service, query.namespace)
            and is_grpc_program(instance)
            and instance.id not in connected
        ]
