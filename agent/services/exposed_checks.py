"""`expose.checks`: the agent's HTTP and gRPC checks of a service go through ports of its proxy.

So an agent can check services that accept connections only from their proxy, such as in a Pod. Every such check has
its own port, from `ports.expose_min_port` up. The proxy opens it for the path of the check, and for this agent.

A check keeps its port over a restart of the agent. Proxies keep their listeners meanwhile, so at another port the check
would get the answers of another service.
"""

import logging
import re
from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import urlsplit

import msgspec

from agent.services.local_state import LocalState
from agent.services.registration_store import RegistrationStore
from mesh.snapshot.settings import find_bind_address
from model.go.errors import format_address, split_address
from model.kinds import CONNECT_PROXY
from model.scoped_ids import ScopedID, check_key
from model.structs.catalog import CheckType, ExposePath

log = logging.getLogger("lictor.agent")

_GRPC_PATH = "/grpc.health.v1.Health/Check"
_HOST_AND_PORT = re.compile(r"(?:(?<=://)|(?<=@))[^/?#@]*(?=[/?#]|$)")


class _ExposedCheck(NamedTuple):
    """A check with its own port at a proxy."""

    port: int
    proxy_id: ScopedID


class ExposedChecks:
    """Assigns ports to checks. `on_change` is called with a proxy's ID when its exposed paths change.

    `is_served` returns whether a proxy opens such ports at all: the built-in one, which ignores paths, does not.
    """

    def __init__(
        self,
        local: LocalState,
        store: RegistrationStore,
        lowest: int,
        highest: int,
        is_served: Callable[[ScopedID], bool],
    ) -> None:
        self._local = local
        self._store = store
        self._range = range(lowest, highest + 1) if lowest > 0 else range(0)
        self._checks: dict[ScopedID, _ExposedCheck] = {}
        self._reserved = store.load_exposed_ports()
        """The ports from before the restart, of checks that are not exposed again yet."""
        self._proxies: dict[ScopedID, ScopedID] = {}
        """The proxies that expose checks, and the IDs of their services."""
        self._published: dict[ScopedID, tuple[ExposePath, ...]] = {}
        """The paths of each proxy at the last call of `on_change`."""
        self.on_change: list[Callable[[ScopedID], None]] = []
        self._is_served = is_served
        local.on_change.append(self._on_service_change)

    def release_unused_ports(self) -> None:
        """Release the reserved ports of checks that do not exist, once all registrations are loaded."""
        for check_id in self._reserved.keys() - self._local.checks.keys():
            del self._reserved[check_id]
            self._store.discard("checks/ports", check_id)

    def _on_service_change(self, changed_id: ScopedID) -> None:
        """Update the ports after a change of a service or its checks."""
        proxy = self._local.services.get(changed_id)
        if proxy is not None and proxy.kind == CONNECT_PROXY and proxy.proxy.expose.checks:
            self._proxies[changed_id] = changed_id.sibling(proxy.proxy.destination_service_id)
            self._update(changed_id)
        elif changed_id in self._proxies:
            del self._proxies[changed_id]
            self._update(changed_id)
        for proxy_id, service_id in list(self._proxies.items()):
            if service_id == changed_id:
                self._update(proxy_id)

    def _update(self, proxy_id: ScopedID) -> None:
        """Assign ports to the checks of a proxy's service, and release those no longer needed."""
        service_id = self._proxies.get(proxy_id)
        exposable: list[ScopedID] = []
        if service_id is not None and service_id.id and self._represents(proxy_id, service_id):
            definitions = self._local.definitions
            checks = [check_key(check) for check in self._local.checks_of(service_id)]
            exposable = [
                item for item in checks if item in definitions and _exposed_path(definitions[item], 0) is not None
            ]
        removed = [
            item for item, exposed in self._checks.items() if exposed.proxy_id == proxy_id and item not in exposable
        ]
        added = [item for item in exposable if item not in self._checks]
        for check_id in removed:
            del self._checks[check_id]
            self._store.discard("checks/ports", check_id)
        for check_id in added:
            port = self._assign_port(check_id)
            if port is None:
                log.warning("no free port between ports.expose_min_port and ports.expose_max_port: check=%s", check_id)
                break
            self._checks[check_id] = _ExposedCheck(port, proxy_id)
        for check_id in (*removed, *exposable):
            exposed = self._checks.get(check_id)
            self._local.set_exposed_port(check_id, exposed.port if exposed is not None else 0)
        paths = self.paths(proxy_id)
        if paths != self._published.get(proxy_id, ()):
            self._published[proxy_id] = paths
            for callback in self.on_change:
                callback(proxy_id)

    def _assign_port(self, check_id: ScopedID) -> int | None:
        """Return the port that a check had before the restart, or else the lowest free one; None if there is none."""
        used = {exposed.port for exposed in self._checks.values()}
        former = self._reserved.pop(check_id, 0)
        if former in self._range and former not in used:
            return former
        used.update(self._reserved.values())
        port = next((item for item in self._range if item not in used), None)
        if port is not None:
            self._store.write_exposed_port(check_id, port)
        return port

    def _represents(self, proxy_id: ScopedID, service_id: ScopedID) -> bool:
        """Return whether a service has the proxy's destination name, for which its registration was authorized."""
        proxy, service = self._local.services.get(proxy_id), self._local.services.get(service_id)
        return proxy is not None and service is not None and service.service == proxy.proxy.destination_service_name

    def paths(self, proxy_id: ScopedID) -> tuple[ExposePath, ...]:
        """Return the paths that a proxy exposes."""
        exposed_paths = []
        for check_id, exposed in self._checks.items():
            definition = self._local.definitions.get(check_id)
            path = (
                _exposed_path(definition, exposed.port)
                if exposed.proxy_id == proxy_id and definition is not None
                else None
            )
            if path is not None:
                exposed_paths.append(path)
        return tuple(exposed_paths)

    def reroute(self, check_id: ScopedID, check: CheckType) -> CheckType:
        """Return the check to run now: through its port of the proxy, or as defined."""
        exposed = self._checks.get(check_id)
        proxy = self._local.services.get(exposed.proxy_id) if exposed is not None else None
        if exposed is None or proxy is None or not self._is_served(exposed.proxy_id):
            return check
        address = format_address(find_bind_address(proxy) or proxy.address or "127.0.0.1", exposed.port)
        if check.http:
            return msgspec.structs.replace(check, http=_HOST_AND_PORT.sub(address, check.http, count=1))
        _, slash, service = check.grpc.partition("/")
        return msgspec.structs.replace(check, grpc=f"{address}{slash}{service}")


def _exposed_path(check: CheckType, port: int) -> ExposePath | None:
    """Return the path for a check; None if the proxy cannot forward it (unsupported kind, or TLS)."""
    if check.http.lower().startswith("http://"):
        try:
            parts = urlsplit(check.http)
            local_port, path, protocol = parts.port or 80, parts.path or "/", "http"
        except ValueError:
            return None
    elif check.grpc and not check.grpc_use_tls:
        try:
            local_port, path, protocol = int(split_address(check.grpc.partition("/")[0])[1]), _GRPC_PATH, "http2"
        except ValueError:
            return None
    else:
        return None
    return ExposePath(
        listener_port=port, local_path_port=local_port, parsed_from_check=True, path=path, protocol=protocol
    )
