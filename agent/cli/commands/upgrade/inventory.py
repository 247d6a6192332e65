"""What upgrade notes are checked against: a datacenter's state, and the settings of one agent. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from mesh.documents.rows import DOCUMENTS, decode_generating_documents
from model.go.json import to_json
from model.invitations import group_by_host
from model.namespaces import ANY_NAMESPACE, qualified
from model.structs.catalog import HealthCheck, NodeService
from server.state.config_entries import entry_key
from server.state.store import Store

Json = dict[str, Any]


class Inventory:
    """`settings` is an agent's `DebugConfig`; it is empty if only a snapshot is checked, like `datacenters`."""

    def __init__(self, store: Store, settings: Mapping[str, Any] = {}, datacenters: Sequence[str] = ()) -> None:
        self.store, self.settings, self.datacenters = store, settings, datacenters

    @cached_property
    def _entries(self) -> list[tuple[str, Json]]:
        rows = self.store.config_entries.list_kind("", None, ANY_NAMESPACE)[0]
        keys = map(entry_key, rows)
        return [
            (f"{key.kind}/{qualified(key.name, key.namespace)}", to_json(row))
            for key, row in zip(keys, rows, strict=True)
        ]

    @cached_property
    def instances(self) -> list[NodeService]:
        """All local instances, of all namespaces."""
        parts = self.store.catalog, *self.store.catalog.others.values()
        return [row.service for part in parts for row in part.instances]

    @cached_property
    def _proxies(self) -> list[tuple[str, Json]]:
        return [(name_service(service), to_json(service)) for service in self.instances if service.kind]

    def entries(self, *kinds: str, where: Callable[[Json], object] = bool) -> list[str]:
        """Return the names of the entries of some kinds, or of all, that meet a condition."""
        return [name for name, row in self._entries if (not kinds or name.partition("/")[0] in kinds) and where(row)]

    def rows(self, kind: str) -> list[Json]:
        """Return the entries of a kind."""
        return [row for name, row in self._entries if name.startswith(f"{kind}/")]

    def proxies(self, *kinds: str, where: Callable[[Json], object] = bool) -> list[str]:
        """Return the names of the registered proxies and gateways of some kinds, or of all, that meet a condition."""
        return [name for name, row in self._proxies if (not kinds or row["Kind"] in kinds) and where(row)]

    def mesh_settings(self, where: Callable[[Json], object]) -> list[str]:
        """Return the registrations and the central defaults that meet a condition."""
        return [*self.entries("proxy-defaults", "service-defaults", where=where), *self.proxies(where=where)]

    def checks(self, where: Callable[[HealthCheck], object]) -> list[str]:
        """Return the services, with their nodes, and the checks of nodes that meet a condition."""
        parts = self.store.catalog, *self.store.catalog.others.values()
        checks = (check for part in parts for check in part.checks if where(check))
        return list(map(_name_check, checks))

    def documents(self, kind: str) -> list[str]:
        """Return the names of the stored documents of a kind."""
        rows = ((row.key, row.value) for row in self.store.metadata.rows.with_prefix(DOCUMENTS))
        references = (reference for _, reference in decode_generating_documents(rows))
        return [f"{kind} {item.namespace}/{item.name}" for item in references if item.kind == kind]

    def cluster_if_invited(self) -> list[str]:
        """Return a name for the cluster if `cluster init` has made it."""
        return ["this cluster"] if group_by_host(self.store.acl.tokens) else []

    def setting(self, *path: str) -> Any:
        """Return a setting of the agent; None if it is unknown."""
        value: Any = self.settings
        for key in path:
            value = value.get(key) if isinstance(value, Mapping) else None
        return value

    def agent_if(self, is_concerned: object) -> list[str]:
        """Return the agent's name if it is concerned."""
        return [f"agent {self.settings.get('NodeName', '')}"] if is_concerned else []


class Note(NamedTuple):
    """A note of the changelog, which contains `quote`. `find` names what it concerns; None if no cluster shows that.

    One that `is_important` can open access or stop calls. One that `restricts` refuses what the previous release
    allows, so a return opens that again.
    """

    quote: str
    text: str
    find: Callable[[Inventory], Iterable[str]] | None = None
    is_important: bool = True
    restricts: bool = False


def name_service(service: NodeService) -> str:
    return f"service {qualified(service.service, service.namespace)}"


def _name_check(check: HealthCheck) -> str:
    if check.service_name:
        return f"service {qualified(check.service_name, check.namespace)} on {check.node}"
    return f"check {check.check_id} on {check.node}"


def find_values(row: Any, *keys: str) -> Iterator[Any]:
    """Yield the values of some keys at any depth that are not empty. Keys may be spelled as in HCL, too."""
    wanted, pending = set(map(_fold, keys)), [row]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            yield from (inner for key, inner in value.items() if _fold(key) in wanted and _has_content(inner))
            pending += value.values()
        elif isinstance(value, list):
            pending += value


def has(*keys: str) -> Callable[[Any], bool]:
    """Return the condition that one of some keys has a value, at any depth."""
    return lambda row: any(True for _ in find_values(row, *keys))


def list_items(row: Any, key: str) -> list[Any]:
    """Return the items of all lists with a key, at any depth."""
    return [item for value in find_values(row, key) if isinstance(value, list) for item in value]


def _fold(key: object) -> str:
    return str(key).lower().replace("_", "")


def _has_content(value: Any) -> bool:
    return any(map(_has_content, value.values())) if isinstance(value, dict) else bool(value) and value != "0s"
