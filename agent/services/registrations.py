"""`Registrations`: the services and checks registered with this agent, by API or by file, and their probes."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable

import msgspec

from agent.checks.alias import DEBOUNCE, AliasContext
from agent.checks.probe import AgentTls, ProbeContext
from agent.checks.runner import CheckRunner
from agent.config.definitions.services import (
    DefinitionError,
    ExpandedService,
    create_check_row,
    create_checks,
    default_sidecar_checks,
    expand,
)
from agent.config.settings import Config
from agent.config.validation import LocalDefinitions, parse_definitions
from agent.services.exposed_checks import ExposedChecks
from agent.services.local_state import LocalState
from mesh.central import PROXY_KINDS
from mesh.idle_sidecars import add_advice
from model.durations import SECOND
from model.errors import RpcError
from model.structs.catalog import CheckType, HealthCheck, NodeService
from model.structs.catalog_rpc import DCSpecificRequest
from rpc.caller import Caller

log = logging.getLogger("lictor.agent")

MAX_INITIAL_HOLD = 3.0
"""Seconds for which the first sync after a start waits for the results of restored checks."""
HOLD_REASON = "the first results of its checks"
REAP_INTERVAL = 30.0
MIN_REAP_AFTER = 60.0
"""Minimum seconds for which a service is critical before it is removed, whatever its checks allow."""


def _probe_tools(config: Config) -> ProbeContext:
    agent_tls, tls = None, config.tls.internal_rpc
    if config.enable_agent_tls_for_checks:
        agent_tls = AgentTls(tls.ca_file, tls.ca_path, tls.cert_file, tls.key_file, config.tls.server_name)
    return ProbeContext(limit=config.check_output_max_size, tls=agent_tls)


class Registrations:
    """Services and checks of one agent: `local` holds the rows, `checks` runs what keeps them up to date."""

    def __init__(
        self,
        config: Config,
        local: LocalState,
        node_id: str,
        caller: Caller,
        reads_http: Callable[[str], bool | None] = lambda proxy_id: True,
    ) -> None:
        """`reads_http` returns whether a registered proxy reads HTTP, so that it can open ports for checks; None if it
        does not run.
        """
        self._config = config
        self._caller = caller
        self.local = local
        surroundings = AliasContext(local, (config.node_name, node_id), config.datacenter, caller)
        ports = config.ports
        self._reads_http = reads_http
        self.exposed = ExposedChecks(
            local, ports.expose_min_port, ports.expose_max_port, lambda proxy_id: reads_http(proxy_id) is not False
        )
        self.checks = CheckRunner(
            self._on_check_result, surroundings, _probe_tools(config), self._last_output, self.exposed.reroute
        )
        self._critical_since: dict[str, float] = {}
        self._loading = False
        self._pending_checks: set[str] = set()
        """Checks from before the agent's start that have not run yet."""

    def load(self) -> None:
        """Load the stored registrations and those of configuration files. Raises DefinitionError, JsonError.

        A file's definition replaces a stored one with the same ID. Checks run immediately, and the first sync waits for
        their results: a restart must not take healthy services out of discovery.
        """
        self._loading = True
        try:
            self._load()
        finally:
            self._loading = False
        self.local.prefer_catalog_tags()
        if self._pending_checks:
            for service_id in ("", *self.local.services):
                self.local.hold(service_id, HOLD_REASON)
            asyncio.get_running_loop().call_later(MAX_INITIAL_HOLD, self._mark_checked)

    def _mark_checked(self, check_id: str = "") -> None:
        """Record the first result of a check; "": stop waiting for the others."""
        if not self._pending_checks:
            return
        self._pending_checks.discard(check_id)
        if not check_id:
            self._pending_checks.clear()
        if not self._pending_checks:
            # Alias checks follow a moment later.
            asyncio.get_running_loop().call_later(2 * DEBOUNCE, self._release_all)

    def _release_all(self) -> None:
        for service_id in ("", *self.local.services):
            self.local.release(service_id, HOLD_REASON)

    def _load(self) -> None:
        tokens = {}
        for service, token in self.local.persisted.load_services():
            self.local.put_service(service, persist=False, token=token)
            tokens[service.id] = token
        self._load_from_files(self._config)
        for check, definition, token in self.local.persisted.load_checks():
            if check.service_id and check.service_id not in self.local.services:
                self.local.persisted.remove("checks", check.check_id)
            elif definition is None:
                self.local.put_check(check, None, persist=False, token=token)  # A maintenance check.
            elif check.check_id not in self.local.checks:
                # Its stored status may be outdated.
                row = msgspec.structs.replace(check, status="critical", output="")
                self.add_check(row, definition, persist=False, token=token)
        for service_id, token in tokens.items():
            # Consul's agents do not store the default checks of sidecars: they create them at each start.
            service = self.local.services[service_id]
            if service.locally_registered_as_sidecar and not self.local.checks_of(service_id):
                for check, definition in create_checks(
                    service, default_sidecar_checks(service), self._config.node_name, False
                ):
                    self.add_check(check, definition, persist=False, token=token)

    def _parse_definitions(self, config: Config) -> LocalDefinitions:
        """Return the definitions of the files, if all of them are valid. Raises DefinitionError, JsonError."""
        registered = set(self.local.services) - self.local.services_from_files
        return parse_definitions(config, registered.__contains__)

    def _load_from_files(self, config: Config) -> None:
        self._apply_definitions(config, self._parse_definitions(config))

    def _apply_definitions(self, config: Config, definitions: LocalDefinitions) -> None:
        """Raises DefinitionError when there is no port for a sidecar."""
        for definition in definitions.services:
            for part in expand(
                definition, config.node_name, config.enable_local_script_checks, self.allocate_sidecar_port
            ):
                self.add_service(part, replace_checks=False, persist=False, token=definition.token)
                self.local.persisted.remove("services", part.service.id)
                self.local.services_from_files.add(part.service.id)
                for check, _ in part.checks:
                    self._mark_check_from_file(check.check_id)
        for check_definition in definitions.checks:
            owner = self.local.services.get(check_definition.service_id) if check_definition.service_id else None
            row = create_check_row(
                check_definition.check, config.node_name, owner, check_definition.check_id, check_definition.name
            )
            row = msgspec.structs.replace(row, type="")  # As Consul shows these.
            self.add_check(row, check_definition.check, persist=False, token=check_definition.token)
            self._mark_check_from_file(check_definition.check_id)

    def _mark_check_from_file(self, check_id: str) -> None:
        self.local.persisted.remove("checks", check_id)
        self.local.checks_from_files.add(check_id)

    def allocate_sidecar_port(self, service_id: str) -> int:
        """Return a port for a sidecar: its current one, or the lowest free one. Raises DefinitionError."""
        existing = self.local.services.get(service_id)
        low, high = self._config.ports.sidecar_min_port, self._config.ports.sidecar_max_port
        if existing is not None and low <= existing.port <= high:
            return existing.port
        prefix = "no port provided for sidecar_service and"
        if low <= 0 or high <= 0:
            raise DefinitionError(f"{prefix} auto-assignment disabled in config", 500)
        used = {service.port for service in self.local.services.values()}
        free = next((port for port in range(low, high + 1) if port not in used), None)
        if free is None:
            raise DefinitionError(f"{prefix} none left in the configured range [{low}, {high}]", 500)
        return free

    def add_service(self, part: ExpandedService, replace_checks: bool, persist: bool = True, token: str = "") -> None:
        """Add or replace a service with the checks of its definition; `token` is for the catalog."""
        service = part.service
        if replace_checks:
            keep = {check.check_id for check, _ in part.checks}
            for check in self.local.checks_of(service.id):
                if check.check_id not in keep:
                    self.remove_check(check.check_id)
        self.local.put_service(service, persist, token)
        for check, definition in part.checks:
            self.add_check(check, definition, persist, token)

    def remove_service(self, service_id: str) -> None:
        """Remove a service, its checks, and the sidecar that came with it."""
        for check in self.local.checks_of(service_id):
            self.remove_check(check.check_id)
        self.local.remove_service(service_id)
        sidecar = self.local.services.get(f"{service_id}-sidecar-proxy")
        if sidecar is not None and sidecar.locally_registered_as_sidecar:
            self.remove_service(sidecar.id)

    def add_check(self, check: HealthCheck, definition: CheckType, persist: bool = True, token: str = "") -> None:
        """Add or replace a check and run it; an existing check keeps its status and output."""
        old = self.local.checks.get(check.check_id)
        ttl = None
        if old is not None:
            if not definition.status:
                check = msgspec.structs.replace(check, status=old.status, output=old.output)
        elif definition.ttl > 0:
            state = self.local.persisted.load_state(check.check_id)
            if state is not None:
                check = msgspec.structs.replace(check, status=state.status, output=state.output)
                ttl = min(state.ttl, definition.ttl / SECOND)
        self.local.put_check(check, definition, persist, token)
        if self._loading and self.checks.is_active(definition):
            self._pending_checks.add(check.check_id)
        eager = self._checks_proxy(check, definition)  # Its callers wait for it.
        self.checks.add(check.check_id, definition, check.status, ttl, self._loading, eager)

    def _checks_proxy(self, check: HealthCheck, definition: CheckType) -> bool:
        """Return whether a check connects to the port of a sidecar or a gateway."""
        service = self.local.services.get(check.service_id)
        return service is not None and service.kind in PROXY_KINDS and bool(definition.tcp)

    def _explain_result(self, check_id: str, status: str, output: str) -> str:
        """Add to the output of a sidecar's check that nobody has started the proxy, and how to."""
        check, definition = self.local.checks.get(check_id), self.local.definitions.get(check_id)
        if status != "critical" or check is None or definition is None or not self._checks_proxy(check, definition):
            return output
        proxy = self.local.services[check.service_id].proxy
        if proxy is None or not proxy.destination_service_id or self._reads_http(check.service_id) is not None:
            return output
        return add_advice(proxy.destination_service_id, output)

    def update_ttl_check(self, check_id: str, status: str, output: str) -> None:
        """Set the status of a TTL check; it survives a restart until the TTL expires."""
        stored_output, seconds = self.checks.update_ttl(check_id, status, output)
        self.local.persisted.write_state(
            check_id, status, "" if self._config.discard_check_output else stored_output, seconds
        )

    def remove_check(self, check_id: str) -> None:
        """Stop and remove a check."""
        self.checks.remove(check_id)
        self.local.remove_check(check_id)
        self._critical_since.pop(check_id, None)
        self._mark_checked(check_id)

    def _on_check_result(self, check_id: str, status: str, output: str) -> None:
        if self._config.discard_check_output:
            output = ""
        else:
            output = self._explain_result(check_id, status, output)
        self.local.update_check(check_id, status, output)
        self._mark_checked(check_id)
        if status != "critical":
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
        # Agents without a candidate ask nobody. Nor is anything removed while no leader confirms the setting.
        if self.find_reapable(now, 1):
            with contextlib.suppress(RpcError):
                args = DCSpecificRequest(datacenter=self._config.datacenter)
                default = (await self._caller.call("Operator.Retention", args)).retention.dead_service_timeout
        for service_id in self.find_reapable(now, default):
            if service_id in self.local.services:  # A sidecar goes with its service.
                log.info("Check for service has been critical for too long, deregistering: service=%s", service_id)
                self.remove_service(service_id)

    def find_reapable(self, now: float, default: int = 0) -> set[str]:
        """Return the services that have been critical for too long.

        `default` are the nanoseconds for checks without a time of their own. It spares services from files, which
        nobody would register again, and sidecars.
        """
        service_ids = set()
        for check_id, since in self._critical_since.items():
            check, definition = self.local.checks.get(check_id), self.local.definitions.get(check_id)
            if check is None or definition is None or (service := self.local.services.get(check.service_id)) is None:
                continue
            timeout = definition.deregister_critical_service_after
            if timeout <= 0 and not self._is_spared(service):
                timeout = default
            if timeout > 0 and now - since > max(MIN_REAP_AFTER, timeout / SECOND):
                service_ids.add(service.id)
        return service_ids

    def _is_spared(self, service: NodeService) -> bool:
        in_maintenance = self.local.checks.keys() & {"_node_maintenance", f"_service_maintenance:{service.id}"}
        is_from_file = service.id in self.local.services_from_files
        return bool(in_maintenance) or is_from_file or service.locally_registered_as_sidecar

    def _last_output(self, check_id: str) -> str:
        check = self.local.checks.get(check_id)
        return check.output if check else ""

    def set_maintenance(self, service_id: str, enable: bool, reason: str, token: str = "") -> None:
        """Enable or disable maintenance mode for a service ("" for the node); `token` is for the catalog."""
        check_id = f"_service_maintenance:{service_id}" if service_id else "_node_maintenance"
        kind = "service" if service_id else "node"
        if not enable:
            if check_id in self.local.checks:
                self.local.remove_check(check_id)
            return
        if check_id in self.local.checks:
            return
        owner = self.local.services.get(service_id)
        default = f"Maintenance mode is enabled for this {kind}, but no reason was provided. This is a default message."
        check = HealthCheck(
            node=self._config.node_name,
            check_id=check_id,
            name="Service Maintenance Mode" if service_id else "Node Maintenance Mode",
            status="critical",
            notes=reason or default,
            service_id=service_id,
            service_name=owner.service if owner else "",
            service_tags=list(owner.tags or ()) if owner else [],
            type="maintenance",
        )
        self.local.put_check(check, None, token=token)

    def reload(self, config: Config) -> None:
        """Replace the definitions of the configuration files. Raises DefinitionError, JsonError.

        Then nothing has changed, except for definitions before a sidecar for which there was no port.
        """
        definitions = self._parse_definitions(config)
        self._config = config
        self.checks.tools = _probe_tools(config)
        self.local.output_interval = config.check_update_interval
        services_before, checks_before = set(self.local.services_from_files), set(self.local.checks_from_files)
        self.local.services_from_files.clear()
        self.local.checks_from_files.clear()
        try:
            self._apply_definitions(config, definitions)
        except DefinitionError:
            self.local.services_from_files |= services_before  # The next successful reload removes them.
            self.local.checks_from_files |= checks_before
            raise
        for service_id in services_before - self.local.services_from_files:
            if service_id in self.local.services:
                self.remove_service(service_id)
        for check_id in checks_before - self.local.checks_from_files:
            if check_id in self.local.checks:
                self.remove_check(check_id)
