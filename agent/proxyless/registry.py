"""The gRPC programs that this agent configures: who may be which instance, and the reports on them."""

import asyncio
import contextlib
import logging
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import partial

import msgspec

from agent.proxies.monitoring import subjects
from agent.proxies.monitoring.records import ProxyRecord
from agent.proxies.xds_server import TOKEN_CHECK_INTERVAL, XdsServer
from agent.proxies.xds_stream import WITHDRAWAL_TIME
from agent.proxyless.links import ClosingStream, ProgramLink
from agent.proxyless.program import GrpcProgram
from agent.proxyless.reports import report_program
from agent.proxyless.streams import CredentialsStream, DiscoveryStream
from eventloop.fairness import checkpoint
from mesh.explain.facts import ProxyQuery, ProxyReport
from mesh.proxyless.bootstrap import MAX_STREAMS, Subject
from mesh.services.labels import pod_key
from mesh.services.native import DISCOVERY_METHOD, SUBJECT_HEADER
from model.acl.authorizer import Authorizer
from model.errors import AccessDenied, PermissionDenied, RpcError
from model.namespaces import is_valid_name
from model.scoped_ids import ScopedID
from model.structs.catalog import Node, NodeService
from rpc.grpc.server import Call, Handler
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.agent.grpc")

MAX_PROGRAMS_PER_ADDRESS = 1024


@dataclass(slots=True)
class _Admission:
    """A program, its token's permissions, and the key under which its registration is announced."""

    program: GrpcProgram
    subject: Subject
    authorizer: Authorizer
    key: ScopedID
    host: str
    client: str
    link: ProgramLink
    record: ProxyRecord | None = None
    """None until its instance is known."""
    stack: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    refused_at: float | None = None


class GrpcPrograms:
    """A program exists for as long as it has a stream."""

    def __init__(self, xds_server: XdsServer, domains: Collection[str]) -> None:
        """It shares the snapshots and the registrations of the Envoys' server. `domains` are those of the DNS."""
        self._xds_server, self._domains = xds_server, domains
        self._admissions: dict[tuple[Subject, str], _Admission] = {}
        self._translating = asyncio.Lock()
        xds_server.registered.on_change.append(self._registration_changed)

    def open_stream(self, method: str, call: Call, authorizer: Authorizer) -> Handler:
        """Handle a new call. Raises CallError, RpcError."""
        try:
            subject = msgspec.json.decode(call.metadata[SUBJECT_HEADER], type=Subject)
        except (msgspec.DecodeError, RecursionError) as error:
            raise CallError(Code.INVALID_ARGUMENT, f"{SUBJECT_HEADER}: {error}") from None
        key = subject, call.token
        admission = self._admissions.get(key) or self._admit(subject, call, authorizer)
        self._check(admission, authorizer)
        if len(admission.program.streams) > MAX_STREAMS:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"a program has at most {MAX_STREAMS} streams")
        self._admissions[key] = admission
        self._update_record(admission)
        kind = DiscoveryStream if method == DISCOVERY_METHOD else CredentialsStream
        return kind(admission.program, call, partial(self._forget_unused, key))

    def _admit(self, subject: Subject, call: Call, authorizer: Authorizer) -> _Admission:
        if bool(subject.node) != bool(subject.pod) or (subject.namespace and not is_valid_name(subject.namespace)):
            raise CallError(Code.INVALID_ARGUMENT, f"{SUBJECT_HEADER}: not an instance of this agent, nor a Pod")
        host = call.host
        if sum(item.host == host for item in self._admissions.values()) >= MAX_PROGRAMS_PER_ADDRESS:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"an address has at most {MAX_PROGRAMS_PER_ADDRESS} programs")
        program = GrpcProgram(self._xds_server.snapshots, call.token, self._domains, self._translating)
        client = subjects.identify_client(call.token, call.metadata[SUBJECT_HEADER])
        key = ScopedID(subject.id, subject.namespace)
        admission = _Admission(program, subject, authorizer, key, host, client, ProgramLink(program))
        if subject.pod:
            admission.key = admission.stack.enter_context(
                self._xds_server.catalogued.track(
                    subject.node, admission.key, call.token, authorizer, pod_key(subject.pod, 0)
                )
            )
        if (instance := self._find_instance(admission)) is not None:
            program.set_instance(instance)
        elif not subject.pod:  # The refusal must not tell which instances exist.
            raise PermissionDenied(f'the agent has no instance "{admission.key}" whose service the token may write')
        return admission

    def _find_instance(self, admission: _Admission) -> NodeService | None:
        """Return the current registration, if the token may write it."""
        if admission.subject.pod:
            pod = self._xds_server.catalogued.find_pod(admission.key)
            instance = pod.main if pod is not None else None
        else:
            instance = self._xds_server.registered.services.get(admission.key)
        if instance is None or instance.kind:
            return None
        may_write = admission.authorizer.within(instance.namespace).allowed("service", "write", instance.service)
        return instance if may_write or admission.subject.pod else None  # A Pod's have been checked.

    def _registration_changed(self, key: ScopedID) -> None:
        for admission in self._admissions.values():
            if admission.key == key and (instance := self._find_instance(admission)) is not None:
                admission.program.set_instance(instance)
                self._update_record(admission)

    def _update_record(self, admission: _Admission) -> None:
        """Tell the monitor about a program's registration, once that is known."""
        monitor = self._xds_server.monitor
        subject = monitor.find_subject(admission.key) if self._find_instance(admission) is not None else None
        if subject is None:
            return
        if admission.record is not None:
            monitor.set_subject(admission.record, subject)
            return
        plane = subjects.DataPlane(subjects.PlaneKind.GRPC)
        record = admission.record = monitor.attach(admission.client, "", subject, plane, admission.link, admission.key)
        admission.program.on_acknowledged = partial(monitor.note_new_rules, record)
        admission.stack.callback(monitor.detach, record, admission.link)

    def open_closing_stream(self, call: Call, record: ProxyRecord, error: CallError) -> Handler:
        """Handle the xDS stream of a refused program that has servers to close."""
        return ClosingStream(call, self._xds_server.monitor, record, error)

    def _check(self, admission: _Admission, authorizer: Authorizer) -> None:
        """Apply a token's current permissions. Raises PermissionDenied."""
        admission.authorizer, catalogued = authorizer, self._xds_server.catalogued
        catalogued.authorize(admission.key, authorizer)
        instance = admission.program.instance
        if instance is not None and not catalogued.is_granted(admission.key, instance.destination):
            authorizer.within(instance.namespace).require("service", "write", instance.service)
        admission.refused_at = None

    def _forget_unused(self, key: tuple[Subject, str]) -> None:
        if not self._admissions[key].program.streams:
            self._admissions.pop(key).stack.close()

    async def recheck_tokens_forever(self) -> None:
        """End the streams whose tokens are deleted, or lose their permissions."""
        while True:
            await asyncio.sleep(TOKEN_CHECK_INTERVAL)
            for admission in list(self._admissions.values()):
                await checkpoint()
                try:
                    self._check(admission, await self._xds_server.tokens.authorizer(admission.program.token))
                except AccessDenied as error:
                    await self._refuse(admission, error)
                except RpcError:
                    pass

    async def _refuse(self, admission: _Admission, error: RpcError) -> None:
        """gRPC then keeps its rules. A token may be gone with its namespace, whose servers must be closed first."""
        now, instance = asyncio.get_running_loop().time(), admission.program.instance
        admission.refused_at = admission.refused_at or now
        tracker, may_wait = self._xds_server.namespaces, now < admission.refused_at + WITHDRAWAL_TIME
        if may_wait and tracker and instance and await tracker.confirm_deletion(instance.namespace):
            return
        log.warning("refused a gRPC program: instance=%r error=%s", admission.subject.id[:256], error.text)
        admission.link.refusal = error.text
        for stream in list(admission.program.streams):
            stream.refuse(error)
            await checkpoint()

    @property
    def has_local_programs(self) -> bool:
        """Whether an instance of this agent is connected."""
        return any(not subject.pod for subject, _ in self._admissions)

    async def report(self, query: ProxyQuery, node: Node) -> list[ProxyReport]:
        """Return the reports on a service's programs; `node` is this agent's."""
        reports = []
        for (subject, _), admission in self._admissions.items():
            instance = admission.program.instance
            if instance is not None and (instance.service, instance.namespace) == (query.service, query.namespace):
                place = (subject.node, "") if subject.pod else (node.node, node.address)
                reports.append(report_program(admission.program, instance, query.called, *place))
        return list(await asyncio.gather(*reports))
