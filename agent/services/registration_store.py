"""Stores an agent's services and checks on disk, to restore them after a restart.

Below the data directory: `services/`, `checks/` (definitions and rows), `checks/state/` (the status of TTL checks,
and its expiry). A file is named by the hash of the ID, so that any ID is valid. Writes are atomic; damaged files are
reported and skipped. Names and contents are those of Consul's agents, so that an agent of either kind can continue
with the files of the other. Two folders are lictor's own: `services/defaults/`, the last central defaults of proxies,
and `checks/ports/`, the ports at which proxies expose checks.

Each namespace but `default` has the same folders below `namespaces/NAME/`. Agents without namespaces do not look there,
so they never take those registrations for ones in `default`.
"""

import contextlib
import contextvars
import functools
import hashlib
import logging
import math
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Literal, NamedTuple, get_args

import msgspec

from agent.services.file_updates import TEMPORARY_SUFFIX, FileUpdate, replace_without_flush
from model.codec.wire import Wire, WireError, pack, unpack
from model.go.errors import go_text
from model.go.json import JsonError, decode_json, encode_json
from model.kinds import CHECK_STATUSES, CRITICAL
from model.namespaces import Stored, is_valid_name, stored
from model.scoped_ids import ScopedID, check_key, service_key
from model.structs.catalog import CheckType, HealthCheck, IdentitySelector, NodeService, Weights
from model.structs.config_rpc import ServiceConfigResponse

log = logging.getLogger("lictor.agent")

Kind = Literal["services", "services/defaults", "checks", "checks/state", "checks/ports"]
_API_SOURCE = "remote"
"""Marks registrations by the API, not by configuration files."""
_NAMESPACES = "namespaces"
_WARNING_INTERVAL = 60.0


class CheckState(NamedTuple):
    """The last status of a TTL check, and the seconds until it expires."""

    status: str
    output: str
    ttl: float


class StoredDefaults(Wire, frozen=True):
    """The central defaults of a proxy, and the name of the service for which they were resolved."""

    name: str = ""
    defaults: ServiceConfigResponse | None = None


class _ExposedPort(Wire, frozen=True):
    check_id: str = ""
    port: int = 0


class RegistrationStore:
    """The files of one agent; without a directory nothing is stored."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._last_warning = -math.inf

    @property
    def is_enabled(self) -> bool:
        """Whether anything is stored."""
        return self._directory is not None

    def encode_service(
        self, service: NodeService, token: str = "", identity: IdentitySelector | None = None
    ) -> FileUpdate:
        """Return the update that stores a service, and the token that it was registered with."""
        sidecar = service.locally_registered_as_sidecar
        body = {"Service": service, "LocallyRegisteredAsSidecar": sidecar, "Token": token, "Source": _API_SOURCE}
        if service.proxy.mutual_tls_mode:  # The JSON of a service omits it.
            body["MutualTLSMode"] = service.proxy.mutual_tls_mode
        if identity is not None:
            body["Identity"] = identity
        path = self._path("services", service_key(service))
        return {path: _encode(body)} if path is not None else {}

    def encode_check(self, check: HealthCheck, definition: CheckType | None, token: str = "") -> FileUpdate:
        """Return the update that stores a check, and the token that it was registered with."""
        # The first release reads the definition under another name, and would never run the check without it.
        body = {"Check": check, "ChkType": definition, "Definition": definition, "Token": token, "Source": _API_SOURCE}
        path = self._path("checks", check_key(check))
        return {path: _encode(body)} if path is not None else {}

    def removal(self, kind: Kind, identifiers: Iterable[ScopedID]) -> FileUpdate:
        """Return the update that removes entries; missing ones are ignored."""
        return {path: None for identifier in identifiers if (path := self._path(kind, identifier)) is not None}

    def write_state(self, check_id: ScopedID, status: str, output: str, seconds: float) -> None:
        """Store the status of a TTL check, which expires in `seconds`.

        A failure is only logged: a full disk must not make healthy services critical, nor hide failed ones. In that
        case the previous status is removed, so that a restart does not bring it back.
        """
        path = self._path("checks/state", check_id)
        if path is None:
            return
        body = {"CheckID": check_id.id, "Status": status, "Output": output, "Expires": int(time.time() + seconds)}
        try:
            replace_without_flush(path, _encode(body))
        except OSError as error:
            with contextlib.suppress(OSError):
                path.unlink()
            if time.monotonic() - self._last_warning >= _WARNING_INTERVAL:
                self._last_warning = time.monotonic()
                log.warning("The status of a check will not survive a restart: check=%s error=%s", check_id, error)

    def write_defaults(self, proxy_id: ScopedID, defaults: StoredDefaults) -> None:
        """Store a proxy's central defaults; a failure is only logged."""
        if (path := self._path("services/defaults", proxy_id)) is None:
            return
        try:
            replace_without_flush(path, pack(defaults))
        except OSError as error:
            log.warning("The defaults of a proxy will not survive a restart: proxy=%s error=%s", proxy_id, error)
            _discard(path)

    def load_defaults(self, proxy_id: ScopedID) -> StoredDefaults:
        """Return a proxy's last central defaults; empty ones if there are none."""
        path = self._path("services/defaults", proxy_id)
        try:
            if path is not None and path.exists():
                return unpack(StoredDefaults, path.read_bytes())
        except (OSError, WireError) as error:
            log.error("cannot load the defaults of a proxy: file=%s error=%s", path, error)
        return StoredDefaults()

    def write_exposed_port(self, check_id: ScopedID, port: int) -> None:
        """Store the port at which a proxy exposes a check; a failure is only logged."""
        if (path := self._path("checks/ports", check_id)) is None:
            return
        try:
            replace_without_flush(path, pack(_ExposedPort(check_id.id, port)))
        except OSError as error:
            log.warning("The exposed port of a check will not survive a restart: check=%s error=%s", check_id, error)

    def load_exposed_ports(self) -> dict[ScopedID, int]:
        """Return the ports at which checks were exposed before the restart."""
        ports = {}
        for namespace, path, raw in self._read_files("checks/ports"):
            try:
                exposed = unpack(_ExposedPort, raw)
            except WireError as error:
                log.error("cannot load the exposed port of a check: file=%s error=%s", path, error)
                continue
            ports[ScopedID(exposed.check_id, namespace)] = exposed.port
        return ports

    def discard(self, kind: Kind, identifier: ScopedID) -> None:
        """Remove an entry that is no longer needed; a failure is only logged."""
        if (path := self._path(kind, identifier)) is not None:
            _discard(path)

    def discard_temporary_files(self) -> None:
        """Remove what interrupted writes have left behind."""
        for _, directory in self._list_namespaces():
            for kind in get_args(Kind):
                for path in (directory / kind).glob(f"*{TEMPORARY_SUFFIX}"):
                    _discard(path)

    def has_service(self, service_id: ScopedID) -> bool:
        """Return whether a service is stored; also True when the directory is not readable."""
        path = self._path("services", service_id)
        try:
            return path is not None and (path.exists() or path.with_name(_legacy_file_name(service_id.id)).exists())
        except OSError:
            return True

    def load_services(self) -> list[tuple[NodeService, str, IdentitySelector | None]]:
        """Return the stored services with their tokens and identities."""
        services = []
        for namespace, path, raw in self._read_files("services"):
            try:
                body = msgspec.json.decode(raw, type=dict[str, Any])
                raw_service = body.get("Service", {})
                if isinstance(raw_service, str):  # Old format, without a token: the whole file is the service.
                    raw_service = body
                service = decode_json(NodeService, msgspec.json.encode(raw_service))
                if not service.id:
                    raise JsonError("it has no ID")
                selector = body.get("Identity")
                identity = decode_json(IdentitySelector, msgspec.json.encode(selector)) if selector else None
            except (JsonError, msgspec.DecodeError) as error:
                log.error("cannot load a service: file=%s error=%s", path, error)
                continue
            sidecar = bool(body.get("LocallyRegisteredAsSidecar"))
            service = msgspec.structs.replace(service, locally_registered_as_sidecar=sidecar, namespace=namespace)
            if mode := body.get("MutualTLSMode"):
                proxy = msgspec.structs.replace(service.proxy, mutual_tls_mode=str(mode))
                service = msgspec.structs.replace(service, proxy=proxy)
            if service.weights is None:
                service = msgspec.structs.replace(service, weights=Weights(passing=1, warning=1))
            _rename_legacy_file(path, service.id)
            services.append((service, _read_token(body), identity))
        return services

    def load_checks(self) -> list[tuple[HealthCheck, CheckType | None, str]]:
        """Return the stored checks with their definitions (maintenance checks have none) and tokens."""
        checks = []
        for namespace, path, raw in self._read_files("checks"):
            try:
                body = msgspec.json.decode(raw, type=dict[str, Any])
                check = decode_json(HealthCheck, msgspec.json.encode(body.get("Check")))
                definition = body.get("ChkType") or body.get("Definition")
                if not check.check_id:
                    raise JsonError("it has no CheckID")
                check_type = decode_json(CheckType, msgspec.json.encode(definition)) if definition else None
                _rename_legacy_file(path, check.check_id)
                checks.append((msgspec.structs.replace(check, namespace=namespace), check_type, _read_token(body)))
            except (JsonError, msgspec.DecodeError) as error:
                log.error("cannot load a check: file=%s error=%s", path, error)
        return checks

    def load_state(self, check_id: ScopedID, keep_expired: bool = False) -> CheckState | None:
        """Return the status of a TTL check from before the restart; one that has expired is critical, or removed."""
        path = self._path("checks/state", check_id)
        if path is None:
            return None
        _rename_legacy_file(path.with_name(_legacy_file_name(check_id.id)), check_id.id)
        if not path.exists():
            return None
        try:
            body = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
            ttl = float(body["Expires"]) - time.time()
            state = CheckState(str(body["Status"]), str(body["Output"]), ttl)
        except (OSError, msgspec.DecodeError, KeyError, TypeError, ValueError) as error:
            log.error("cannot load the state of a check: check=%s file=%s error=%s", check_id, path, error)
            return None
        if ttl <= 0 and keep_expired:
            return CheckState(CRITICAL, state.output, 0)
        if ttl <= 0 or state.status not in CHECK_STATUSES:
            _discard(path)
            return None
        return state

    def _list_namespaces(self) -> list[tuple[Stored, Path]]:
        """Return each namespace that may have files, and its directory."""
        if self._directory is None:
            return []
        others = sorted((self._directory / _NAMESPACES).glob("*"))
        return [("", self._directory), *((stored(path.name), path) for path in others if is_valid_name(path.name))]

    def _read_files(self, kind: Kind) -> Iterator[tuple[Stored, Path, bytes]]:
        for namespace, directory in self._list_namespaces():
            for path in sorted((directory / kind).glob("*")):
                if path.suffix != TEMPORARY_SUFFIX and path.is_file():
                    try:
                        yield namespace, path, path.read_bytes()
                    except OSError as error:
                        log.error("cannot read %s: %s", path, error)

    def _path(self, kind: Kind, identifier: ScopedID) -> Path | None:
        return _make_path(self._directory, kind, identifier) if self._directory is not None else None


@functools.lru_cache(1024)
def _make_path(root: Path, kind: Kind, identifier: ScopedID) -> Path:
    """Return the path of an entry. Building one costs as much as encoding the entry, and most are written often."""
    directory = root / _NAMESPACES / identifier.namespace if identifier.namespace else root
    return directory / kind / _file_name(identifier.id)


def _encode(body: dict[str, Any]) -> bytes:
    """Encode a file outside the context of the request that caused it, in which rows may show `default`."""
    return contextvars.Context().run(encode_json, body)


def _discard(path: Path) -> None:
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        if os.path.lexists(path):  # A read-only disk refuses to remove even a file that does not exist.
            log.warning("Cannot remove an outdated file: error=%s", go_text(error, "remove"))


def _file_name(identifier: str) -> str:
    return hashlib.sha256(identifier.encode("utf-8", "surrogateescape")).hexdigest()


def _legacy_file_name(identifier: str) -> str:
    """Return the file name that Consul used up to 1.10."""
    return hashlib.md5(identifier.encode("utf-8", "surrogateescape"), usedforsecurity=False).hexdigest()


def _rename_legacy_file(path: Path, identifier: str) -> None:
    """Give a file of an old Consul or of an operator the name under which it is replaced and removed."""
    target = path.with_name(_file_name(identifier))
    with contextlib.suppress(OSError):
        if path.name == _legacy_file_name(identifier) or not target.exists():
            path.rename(target)


def _read_token(body: dict[str, Any]) -> str:
    token = body.get("Token", "")
    return token if isinstance(token, str) else ""
