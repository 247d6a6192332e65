"""`Registrations`: the services and checks registered with this agent, by API or by file, and their probes."""

import asyncio
import contextlib
import dataclasses
import logging
import re
import time
from collections.abc import Callable, Container, Iterable
from functools import partial
from pathlib import Path

import msgspec

from agent.checks.alias import DEBOUNCE, AliasContext
from agent.checks.probe import ProbeAborted, ProbeContext
from agent.checks.runner import CheckRunner
from agent.config.definitions.checks import is_alias
from agent.config.definitions.services import (
    DefinitionError,
    ExpandedService,
    create_check_row,
    create_checks,
    default_sidecar_checks,
    expand,
)
from agent.config.settings import Config
from agent.config.validation import parse_definitions
from agent.services.changes import Change, ChangeQueue, Plan
from agent.services.exposed_checks import ExposedChecks
from agent.services.local_state import LocalState, with_owner
from agent.services.node_catalog import NodeRows
from agent.services.registration_store import RegistrationStore
from mesh.services.idle_sidecars import add_advice
from model.dead_services import NodeState, removal_timeout
from model.durable_files import StorageError
from model.errors import RpcError
from model.go.durations import SECOND
from model.kinds import CRITICAL, NODE_MAINTENANCE, PASSING, PROXY_KINDS, SERVICE_MAINTENANCE
from model.namespaces import Stored
from model.scoped_ids import THE_NODE, ScopedID, check_key, owner_key, service_key
from model.structs.catalog import CheckType, HealthCheck, IdentitySelector, NodeService
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.proxy_status import OUTDATED_CHECK
from rpc.caller import Caller

log = logging.getLogger("lictor.agent")

MAX_INITIAL_HOLD = 3.0
"""Seconds for which the first sync after a start waits for the results of restored checks."""
HOLD_REASON = "the first results of its checks"
DELETION_REASON = "the deletion of its namespace"
REAP_INTERVAL = 30.0
PAUSED_OUTPUT = "Paused while the service sleeps"
_DNS_LABEL = re.compile(r"[A-Za-z0-9-]{1,63}")


class Registrations:
    """Services and checks of one agent: `local` holds the rows, `checks` runs what keeps them up to date.

    The `plan_…` methods change nothing: `commit` makes the change that they return.
    """

    def __init__(
        self,
        config: Config,
        local: LocalState,
        directory: Path | None,
        node_id: str,
        caller: Caller,
        reads_http: Callable[[ScopedID], bool | None] = lambda proxy_id: True,
    ) -> None:
        """`reads_http` returns whether a registered proxy parses HTTP, so that it can open ports for checks; None if it
        is not running.
        """
        self._config = config
        self._caller = caller
        self.local = local
        self.identities: dict[ScopedID, IdentitySelector] = {}
        """Of the services that have one; it is up to date when `local` announces their change."""
        self._store = RegistrationStore(directory)
        self._queue = ChangeQueue(self._store, self._apply)
        surroundings = AliasContext(local, (config.node_name, node_id), config.datacenter, caller)
        ports = config.ports
        self._reads_http = reads_http
        self.exposed = ExposedChecks(
            local,
            self._store,
            ports.expose_min_port,
            ports.expose_max_port,
            lambda proxy_id: reads_http(proxy_id) is not False,
        )
        tools = ProbeContext(config.check_output_max_size)
        self.checks = CheckRunner(self._on_check_result, surroundings, tools, self._last_output, self._prepare_run)
        self._critical_since: dict[ScopedID, float] = {}
        self._paused: set[ScopedID] = set()
        """Services whose checks pass without running."""
        self._loading = False
        self._pending_checks: set[ScopedID] = set()
        """Checks from before the agent's start for which the first sync waits."""
        self._unchecked: set[ScopedID] = set()
        """Checks from before the agent's start that have no result yet."""
        local.on_catalog_read.append(self._adopt_catalog_results)

    def load(self) -> None:
        """Load the stored registrations and those of configuration files. Raises DefinitionError, JsonError.

        A file's definition replaces a stored one with the same ID. A restart must not take healthy services out of
        discovery: the first sync waits a moment for the results of checks, and slower checks keep their catalog status.
        """
        self._loading = True
        try:
            self._load()
        finally:
            self._loading = False
        self.local.prefer_catalog_tags()
        self.exposed.release_unused_ports()
        self._unchecked = set(self._pending_checks)
        if self._pending_checks:
            for service_id in (THE_NODE, *self.local.services):
                self.local.hold(service_id, HOLD_REASON)
            asyncio.get_running_loop().call_later(MAX_INITIAL_HOLD, self._mark_checked)

    def _adopt_catalog_results(self, rows: NodeRows) -> None:
        """Restore the last results of the checks that have not run since startup."""
        for row in rows.checks:
            check_id = check_key(row)
            if check_id in self._unchecked and row.service_id == self.local.checks[check_id].service_id:
                self.checks.set_status(check_id, row.status)
                self.local.update_check(check_id, row.status, self._kept(row.output))
        self._unchecked = {key for key in self._unchecked if key.namespace and not rows.has_namespaces}

    def _mark_checked(self, check_id: ScopedID | None = None) -> None:
        """Record the first result of a check; None: stop waiting for the others."""
        if check_id is not None:
            self._unchecked.discard(check_id)
        if not self._pending_checks:
            return
        if check_id is None:
            self._pending_checks.clear()
        else:
            self._pending_checks.discard(check_id)
        if not self._pending_checks:
            # Alias checks follow a moment later.
            asyncio.get_running_loop().call_later(2 * DEBOUNCE, self._release_all)

    def _release_all(self) -> None:
        for service_id in (THE_NODE, *self.local.services):
            self.local.release(service_id, HOLD_REASON)

    def _load(self) -> None:
        self._store.discard_temporary_files()
        tokens = {}
        for service, token, identity in self._store.load_services():
            self._put_service(service, token, identity)
            tokens[service_key(service)] = token
        from_files = self._plan_files(self._config)
        self._apply(from_files)
        for service_id in from_files.services:
            self._store.discard("services", service_id)
        for stored, definition, token in self._store.load_checks():
            owner = self.local.services.get(owner_key(stored))
            check = msgspec.structs.replace(stored, node=self._config.node_name)  # The node may have been renamed.
            if owner is not None:
                check = with_owner(check, owner)
            is_orphan = check.service_id and owner is None
            if is_orphan or check_key(check) in from_files.checks:
                self._store.discard("checks", check_key(check))
            elif definition is None:
                self.local.put_check(check, None, token)  # A maintenance check.
            elif definition.script_args and not self._config.enable_script_checks:
                log.warning("Removed a script check, as enable_script_checks is not set: check=%s", check_key(check))
                self._store.discard("checks", check_key(check))
            else:
                # Its stored status may be outdated.
                self._put_check(msgspec.structs.replace(check, status=CRITICAL, output=""), definition, token)
        for service_id, token in tokens.items():
            # Consul's agents do not store the default checks of sidecars: they create them at each start.
            service = self.local.services[service_id]
            if not service.locally_registered_as_sidecar:
                continue
            if all(check.check_id.startswith(SERVICE_MAINTENANCE) for check in self.local.checks_of(service_id)):
                for check, definition in create_checks(
                    service, default_sidecar_checks(service), self._config.node_name, False
                ):
                    self._put_check(check, definition, token)

    async def commit(self, plan: Plan) -> None:
        """Store and apply a change. Raises StorageError, or whatever `plan` raises, leaving everything unchanged.

        No other change affects the result of `plan` before it is applied, so check permissions there.
        """
        await self._queue.commit(plan)

    async def reload(self, config: Config) -> None:
        """Replace the definitions of the configuration files.

        Raises DefinitionError, JsonError, StorageError, leaving everything unchanged.
        """
        await self.commit(partial(self._plan_files, config))
        self._config = config
        self.checks.tools.limit = config.check_output_max_size
        self.local.output_interval = config.check_update_interval
        if config.discard_check_output:
            for check_id, check in self.local.checks.items():
                self.local.update_check(check_id, check.status, "")
        self.local.sync_outputs()

    def _prepare_run(self, check_id: ScopedID, check: CheckType) -> CheckType:
        """Return the definition for a check's next run. Raises ProbeAborted if a reload has forbidden it."""
        if check.script_args and not self._config.enable_script_checks and check_id not in self.local.checks_from_files:
            raise ProbeAborted("enable_script_checks is not set: this check does not run, and a restart removes it")
        return self.exposed.reroute(check_id, check)

    async def drop_namespace(self, namespace: Stored) -> None:
        """Remove what was registered through the API in a deleted namespace. Raises StorageError."""
        local, dropped = self.local, list[ScopedID]()

        def list_services() -> list[ScopedID]:
            return [key for key in local.services.keys() - local.services_from_files if key.namespace == namespace]

        def plan() -> Change:
            change = Change()
            dropped[:] = list_services()
            self._remove_services(change, dropped)
            checks = (local.checks.keys() - local.checks_from_files).difference(change.removed_checks)
            change.removed_checks += [key for key in checks if key.namespace == namespace]
            return change

        for service_id in list_services():  # A successor may exist before their files are removed.
            local.hold(service_id, DELETION_REASON)
        await self.commit(plan)
        for service_id in local.services_from_files:  # A reload may have taken one over.
            local.release(service_id, DELETION_REASON)
        for service_id in sorted(dropped):
            log.warning("Deregistered a service, as its namespace was deleted: service=%s", service_id)

    async def close(self) -> None:
        """Complete the pending changes, and stop all checks."""
        await self._queue.drain()
        await self.checks.close()

    def plan_registration(self, parts: Iterable[ExpandedService], replace_checks: bool, token: str = "") -> Change:
        """Add or replace services with the checks of their definitions; `token` is for the catalog."""
        change = Change()
        _add_parts(change, parts, token)
        if replace_checks:
            self._remove_checks_of(change, change.services.keys())
        return change

    def plan_undo(self, change: Change) -> Change:
        """Restore the present state of what a change is about to add, replace or remove."""
        local, undo = self.local, Change()
        service_tokens, check_tokens = local.own_tokens()
        for key in (*change.services, *change.removed_services):
            if key in local.registered:
                undo.services[key] = local.registered[key], service_tokens.get(key, "")
                undo.identities[key] = self.identities.get(key)
            else:
                undo.removed_services.append(key)
        for key in (*change.checks, *change.removed_checks):
            if key in local.checks:
                undo.checks[key] = local.checks[key], local.definitions.get(key), check_tokens.get(key, "")
            else:
                undo.removed_checks.append(key)
        undo.restored_services = local.services_from_files.intersection(undo.services)
        undo.restored_checks = local.checks_from_files.intersection(undo.checks)
        return undo

    def plan_revert(self, change: Change, undo: Change) -> Change:
        """Take back a change with its `plan_undo`, unless a later one has replaced or removed one of its services."""
        if any(self.local.registered.get(key) is not service for key, (service, _) in change.services.items()):
            return Change()
        revert = dataclasses.replace(undo, removed_checks=[])
        self._remove_checks_of(revert, undo.removed_services)
        added = (key for key in undo.removed_checks if key in self.local.checks)
        revert.removed_checks = list(dict.fromkeys([*revert.removed_checks, *added]))
        return revert

    def plan_deregistration(self, service_id: ScopedID) -> Change:
        """Remove a service, its checks, and the sidecar that came with it."""
        change = Change()
        self._remove_services(change, [service_id])
        return change

    def plan_maintenance(self, service_id: ScopedID, enable: bool, reason: str, token: str = "") -> Change:
        """Enable or disable maintenance mode for a service or `THE_NODE`; `token` is for the catalog."""
        is_service = service_id != THE_NODE
        check_id = service_id.sibling(f"{SERVICE_MAINTENANCE}{service_id.id}" if is_service else NODE_MAINTENANCE)
        if enable == (check_id in self.local.checks):
            return Change()
        if not enable:
            return Change(removed_checks=[check_id])
        owner = self.local.services.get(service_id)
        kind = "service" if is_service else "node"
        default = f"Maintenance mode is enabled for this {kind}, but no reason was provided. This is a default message."
        check = HealthCheck(
            node=self._config.node_name,
            check_id=check_id.id,
            name="Service Maintenance Mode" if is_service else "Node Maintenance Mode",
            status=CRITICAL,
            notes=reason or default,
            service_id=service_id.id,
            service_name=owner.service if owner else "",
            service_tags=list(owner.tags or ()) if owner else [],
            type="maintenance",
            namespace=service_id.namespace,
        )
        return Change(checks={check_id: (check, None, token)})

    def _plan_files(self, config: Config) -> Change:
        """Replace the definitions of the configuration files. Raises DefinitionError, JsonError."""
        local = self.local
        definitions = parse_definitions(config, (local.services.keys() - local.services_from_files).__contains__)
        change = Change(from_files=True)
        removed = local.services_from_files - definitions.service_ids

        def allocate_port(service_id: ScopedID, planned: Iterable[NodeService]) -> int:
            earlier = (row for row, _ in change.services.values())
            return self.allocate_sidecar_port(service_id, [*planned, *earlier], removed)

        for definition in definitions.services:
            parts = expand(definition, config.node_name, config.enable_local_script_checks, allocate_port)
            _add_parts(change, parts, definition.token)
        for entry in definitions.checks:
            planned = change.services.get(entry.owner_key)
            owner = planned[0] if planned is not None else local.services.get(entry.owner_key)
            row = create_check_row(entry.check, config.node_name, owner, entry.check_id, entry.name)
            row = msgspec.structs.replace(row, type="")  # Consul shows these without a type.
            change.checks[check_key(row)] = row, entry.check, entry.token
        self._remove_services(change, removed)
        outdated = (local.checks_from_files & local.checks.keys()).difference(change.checks, change.removed_checks)
        change.removed_checks += outdated
        return change

    def _remove_services(self, change: Change, service_ids: Iterable[ScopedID]) -> None:
        """Add to a change the removal of services, with their sidecars and checks."""
        removed: dict[ScopedID, None] = {}
        for service_id in service_ids:
            sidecar_id = service_id.sibling(f"{service_id.id}-sidecar-proxy")
            sidecar = self.local.services.get(sidecar_id)
            if sidecar is not None and sidecar.locally_registered_as_sidecar and sidecar_id not in change.services:
                removed[sidecar_id] = None
            if service_id in self.local.services:
                removed[service_id] = None
        change.removed_services += removed
        self._remove_checks_of(change, removed.keys())

    def _remove_checks_of(self, change: Change, service_ids: Container[ScopedID]) -> None:
        """Add to a change the removal of all checks of services, except those that it adds."""
        change.removed_checks += [
            check_id
            for check_id, check in self.local.checks.items()
            if owner_key(check) in service_ids and check_id not in change.checks
        ]

    def allocate_sidecar_port(
        self, service_id: ScopedID, planned: Iterable[NodeService] = (), removed: Container[ScopedID] = ()
    ) -> int:
        """Return a port for a sidecar: its current one, or the lowest free one. Raises DefinitionError.

        `planned` are services of the same change, whose ports are taken, too; those of `removed` are free.
        """
        existing = self.local.services.get(service_id)
        low, high = self._config.ports.sidecar_min_port, self._config.ports.sidecar_max_port
        used = {service.port for service in planned if service_key(service) != service_id}
        if existing is not None and low <= existing.port <= high and existing.port not in used:
            return existing.port
        prefix = "no port provided for sidecar_service and"
        if low <= 0 or high <= 0:
            raise DefinitionError(f"{prefix} auto-assignment disabled in config", 500)
        services = (*self.local.services.values(), *self._queue.pending_services())
        used |= {row.port for row in services if (key := service_key(row)) != service_id and key not in removed}
        free = next((port for port in range(low, high + 1) if port not in used), None)
        if free is None:
            raise DefinitionError(f"{prefix} none left in the configured range [{low}, {high}]", 500)
        return free

    def _apply(self, change: Change) -> None:
        """Make a change in memory, and start and stop its checks."""
        if change.from_files:
            self.local.services_from_files = set(change.services)
            self.local.checks_from_files = set(change.checks)
        else:  # What the API replaces no longer belongs to a file.
            self.local.services_from_files.difference_update(change.services)
            self.local.checks_from_files.difference_update(change.checks)
            self.local.services_from_files |= change.restored_services
            self.local.checks_from_files |= change.restored_checks
        for check_id in change.removed_checks:
            self._remove_check(check_id)
        for service_id, (service, token) in change.services.items():
            self._put_service(service, token, change.identities.get(service_id))
        for check, definition, token in change.checks.values():
            if not change.from_files and owner_key(check) in change.services:
                self._critical_since.pop(check_key(check), None)  # Like a new service, it has not failed yet.
            if definition is None:
                self.local.put_check(check, None, token)
            else:
                self._put_check(check, definition, token, change.from_files)
        for service_id in change.removed_services:
            self.identities.pop(service_id, None)
            self.local.remove_service(service_id)

    def _put_service(self, service: NodeService, token: str, identity: IdentitySelector | None) -> None:
        earlier = self.identities.pop(key := service_key(service), None)
        if identity is not None:
            self.identities[key] = identity
            if earlier is None and not self._config.workload_socket:
                log.warning("A service's identity has no effect without workload_api.socket: service=%s", key)
        if key not in self.local.services and not _DNS_LABEL.fullmatch(service.service):
            log.warning(
                "DNS clients may miss a service unless its name has up to 63 letters, digits and dashes: service=%s",
                service.service,
            )
        self.local.put_service(service, token)

    def _put_check(self, check: HealthCheck, definition: CheckType, token: str, from_file: bool = False) -> None:
        """Add or replace a check and run it.

        An existing check keeps its status: the status in the definition is only the initial one.
        """
        check_id = check_key(check)
        old = self.local.checks.get(check_id)
        ttl = None
        if old is not None:
            check = msgspec.structs.replace(check, status=old.status, output=old.output)
        elif definition.ttl > 0:
            state = self._store.load_state(check_id, keep_expired=from_file and self._loading)
            if state is not None:
                check = msgspec.structs.replace(check, status=state.status, output=self._kept(state.output))
                ttl = min(state.ttl, definition.ttl / SECOND)
        if not from_file and check_id in self._critical_since:
            self._critical_since[check_id] = time.monotonic()  # A service that starts again gets its full time.
        is_unchanged = self.local.definitions.get(check_id) == definition
        self.local.put_check(check, definition, token)
        if owner_key(check) in self._paused and not is_alias(definition):
            self._pause_check(check_id, definition)
            return
        is_active = self.checks.is_active(definition)
        if self._loading and is_active:
            self._pending_checks.add(check_id)
        eager = self._checks_proxy(check, definition)  # Its callers wait for it.
        if is_unchanged and is_active and not eager:
            return  # Restarting it at every registration would postpone its next run, and reset its count of failures.
        if from_file and definition.ttl > 0:
            if is_unchanged:
                return  # Unlike an API registration, a reload is not a heartbeat from the service.
            if ttl is None and check.status != CRITICAL:  # A restart must not reset it to the file's status.
                self._store.write_state(check_id, check.status, check.output, definition.ttl / SECOND)
        self.checks.add(check_id, definition, check.status, ttl, self._loading, eager)

    def pause_checks(self, service_id: ScopedID) -> None:
        """Let the checks of a sleeping service pass without running them, until `resume_checks`."""
        if service_id not in self._paused:
            self._paused.add(service_id)
            for check_id, definition in self._list_pausable(service_id):
                self._pause_check(check_id, definition)

    def resume_checks(self, service_id: ScopedID) -> None:
        """Run the checks of a service again, if they are paused."""
        if service_id in self._paused:
            self._paused.remove(service_id)
            for check_id, definition in self._list_pausable(service_id):
                self.checks.add(check_id, definition, PASSING, immediately=True)

    def _list_pausable(self, service_id: ScopedID) -> list[tuple[ScopedID, CheckType]]:
        checks = ((key, self.local.definitions.get(key)) for key in map(check_key, self.local.checks_of(service_id)))
        return [(key, definition) for key, definition in checks if definition is not None and not is_alias(definition)]

    def _pause_check(self, check_id: ScopedID, definition: CheckType) -> None:
        self.checks.pause(check_id, definition)
        self._on_check_result(check_id, PASSING, PAUSED_OUTPUT)

    def _checks_proxy(self, check: HealthCheck, definition: CheckType) -> bool:
        """Return whether a check connects to the port of a sidecar or a gateway."""
        service = self.local.services.get(owner_key(check))
        return service is not None and service.kind in PROXY_KINDS and bool(definition.tcp)

    def _explain_result(self, check_id: ScopedID, status: str, output: str) -> str:
        """Extend the output of a sidecar's check with a hint that the proxy is not running, and how to start it."""
        check, definition = self.local.checks.get(check_id), self.local.definitions.get(check_id)
        if status != CRITICAL or check is None or definition is None or not self._checks_proxy(check, definition):
            return output
        proxy = self.local.services[owner_key(check)].proxy
        if proxy is None or not proxy.destination_service_id or self._reads_http(owner_key(check)) is not None:
            return output
        if ScopedID(OUTDATED_CHECK + check.service_id, check.namespace) in self.local.checks:
            return output  # The proxy may be running, with its port closed.
        return add_advice(proxy.destination_service_id, output, check.namespace)

    def update_ttl_check(self, check_id: ScopedID, status: str, output: str) -> None:
        """Set the status of a TTL check; it survives a restart until the TTL expires."""
        stored_output, seconds = self.checks.update_ttl(check_id, status, output)
        self._store.write_state(check_id, status, self._kept(stored_output), seconds)

    def _kept(self, output: str) -> str:
        """Return what `discard_check_output` leaves of an output."""
        return "" if self._config.discard_check_output else output

    def _remove_check(self, check_id: ScopedID) -> None:
        self.checks.remove(check_id)
        self.local.remove_check(check_id)
        self._store.discard("checks/state", check_id)
        self._critical_since.pop(check_id, None)
        self._mark_checked(check_id)

    def _on_check_result(self, check_id: ScopedID, status: str, output: str) -> None:
        self.local.update_check(check_id, status, self._kept(self._explain_result(check_id, status, output)))
        self._mark_checked(check_id)
        if status != CRITICAL:
            self._critical_since.pop(check_id, None)
        else:
            self._critical_since.setdefault(check_id, time.monotonic())

    async def reap_forever(self) -> None:
        """Periodically remove services that have been critical for longer than their checks allow."""
        while True:
            await asyncio.sleep(REAP_INTERVAL)
            await self.reap(time.monotonic())

    async def reap(self, now: float) -> None:
        """Remove the services that have been critical for too long at `now`, on the monotonic clock."""
        default = 0
        # Without a candidate, no call is made. Nothing is removed unless a leader confirms the setting.
        if self.find_reapable(now, 1):
            with contextlib.suppress(RpcError):
                args = DCSpecificRequest(datacenter=self._config.datacenter, token=self.local.agent_token)
                default = (await self._caller.call("Operator.Retention", args)).retention.dead_service_timeout

        def plan() -> Change:
            change = Change()
            self._remove_services(change, self.find_reapable(now, default))
            return change

        if service_ids := self.find_reapable(now, default):
            for service_id in service_ids:
                log.info("Check for service has been critical for too long, deregistering: service=%s", service_id)
            with contextlib.suppress(StorageError):  # It is logged, and the next round tries again.
                await self.commit(plan)

    def find_reapable(self, now: float, default: int = 0) -> set[ScopedID]:
        """Return the services that have been critical for too long.

        `default` is the timeout in nanoseconds for checks without their own. It does not apply to services from files,
        which would never be registered again. While a service is exempt, the timers of such checks keep restarting.
        """
        local, service_ids = self.local, set()
        for check_id, since in self._critical_since.items():
            check, definition = local.checks.get(check_id), local.definitions.get(check_id)
            if check is None or definition is None or (service := local.services.get(owner_key(check))) is None:
                continue
            fallback = 0 if service_key(service) in local.services_from_files else default
            timeout = removal_timeout(service, definition, fallback, self._node_state(service.namespace))
            if timeout and now - since > timeout / SECOND:
                service_ids.add(service_key(service))
            elif default and not timeout:
                self._critical_since[check_id] = now
        return service_ids

    def _node_state(self, namespace: Stored) -> NodeState:
        """Return this node as the services of a namespace see it."""
        local = self.local
        return NodeState(
            (self._config.node_name.lower(), self._config.node_id.lower()),
            lambda check_id: ScopedID(check_id, "" if check_id == NODE_MAINTENANCE else namespace) in local.checks,
            lambda service_id: local.services.get(ScopedID(service_id, namespace)),
        )

    def _last_output(self, check_id: ScopedID) -> str:
        check = self.local.checks.get(check_id)
        return check.output if check else ""


def _add_parts(change: Change, parts: Iterable[ExpandedService], token: str) -> None:
    for part in parts:
        change.services[service_key(part.service)] = part.service, part.token or token
        change.identities[service_key(part.service)] = part.identity
        for check, definition in part.checks:
            change.checks[check_key(check)] = check, definition, part.token or token
