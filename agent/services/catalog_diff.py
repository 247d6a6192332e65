"""Differences between an agent's services and the catalog: by comparison (pure), or from recorded changes."""

import math
import random
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from model.budget import charge
from model.kinds import SERF_HEALTH
from model.names import SERVERS_SERVICE
from model.scoped_ids import ScopedID, check_key, owner_key, service_key
from model.structs.catalog import VIRTUAL_TAG, HealthCheck, Node, NodeService, ServiceAddress
from model.structs.free_form import has_same_booleans

_SERVERS_SERVICE = ScopedID(SERVERS_SERVICE)
_SERF_HEALTH = ScopedID(SERF_HEALTH)


class CatalogDiff(NamedTuple):
    """The updates that bring the catalog in line with the agent."""

    node: bool
    register_services: list[ScopedID]
    register_checks: list[ScopedID]
    deregister_services: list[ScopedID]
    deregister_checks: list[ScopedID]


def compute_catalog_diff(
    node: Node,
    services: dict[ScopedID, NodeService],
    checks: dict[ScopedID, HealthCheck],
    remote_node: Node | None,
    remote_services: list[NodeService],
    remote_checks: list[HealthCheck],
    is_server: bool,
    deferred_outputs: Collection[ScopedID] = (),
) -> CatalogDiff:
    """Compare; the leader manages the `consul` service on servers, and `serfHealth` on all nodes.

    For the checks in `deferred_outputs`, a new output alone does not count as a difference yet.
    """
    charge(4 * (len(services) + len(checks)))
    registered = {service_key(service): service for service in remote_services}
    registered_checks = {check_key(check): check for check in remote_checks}
    same_node = remote_node is not None and (
        (remote_node.id, remote_node.address, remote_node.tagged_addresses or {}, remote_node.meta or {})
        == (node.id, node.address, node.tagged_addresses or {}, node.meta or {})
        and node.locality in (None, remote_node.locality)
    )
    relabelled = {  # The catalog copies a service's name and tags to a check only when that is written.
        key
        for key, remote in registered.items()
        if key in services and (services[key].service, services[key].tags or []) != (remote.service, remote.tags or [])
    }
    return CatalogDiff(
        node=not same_node,
        register_services=[key for key, item in services.items() if not is_same_service(item, registered.get(key))],
        register_checks=[
            key
            for key, item in checks.items()
            if owner_key(item) in relabelled
            or not _is_same_check(item, registered_checks.get(key), key in deferred_outputs)
        ],
        deregister_services=[
            key for key in registered if key not in services and not (is_server and key == _SERVERS_SERVICE)
        ],
        deregister_checks=[key for key in registered_checks if key not in checks and key != _SERF_HEALTH],
    )


def adopt_catalog_tags(
    services: dict[ScopedID, NodeService], remote_services: list[NodeService], recently_registered: Collection[ScopedID]
) -> dict[ScopedID, NodeService]:
    """Return the services whose tags were changed in the catalog, with the new tags.

    Services in `recently_registered` were registered after that change, and keep their own tags.
    """
    changed = {}
    for remote in remote_services:
        key = service_key(remote)
        local = services.get(key)
        if local is None or not local.enable_tag_override or key in recently_registered:
            continue
        if (local.tags or []) != (remote.tags or []):
            changed[key] = msgspec.structs.replace(local, tags=remote.tags)
    return changed


def is_same_service(local: NodeService, remote: NodeService | None) -> bool:
    """Return whether the catalog's row matches the agent's, apart from virtual addresses, which the catalog adds."""
    if remote is None:
        return False
    normalized = msgspec.structs.replace(
        remote,
        tagged_addresses=None,
        create_index=0,
        modify_index=0,
        meta=remote.meta or None,
        tags=remote.tags or None,
    )
    wanted = msgspec.structs.replace(
        local, tagged_addresses=None, create_index=0, modify_index=0, meta=local.meta or None, tags=local.tags or None
    )
    return _own_addresses(local) == _own_addresses(remote) and normalized == wanted and has_same_booleans(local, remote)


def _own_addresses(service: NodeService) -> dict[str, ServiceAddress]:
    """Return the tagged addresses that are not virtual. A terminating gateway has one of those for each service."""
    return {tag: item for tag, item in (service.tagged_addresses or {}).items() if tag.partition(":")[0] != VIRTUAL_TAG}


def _is_same_check(local: HealthCheck, remote: HealthCheck | None, ignore_output: bool) -> bool:
    if remote is None:
        return False
    if ignore_output:
        remote = msgspec.structs.replace(remote, output=local.output)
    return msgspec.structs.replace(
        remote, create_index=0, modify_index=0, service_tags=None, service_name=""
    ) == msgspec.structs.replace(local, create_index=0, modify_index=0, service_tags=None, service_name="")


class PendingChanges:
    """The changes since the last sync, in order: IDs to be registered, and IDs to be deregistered."""

    def __init__(self) -> None:
        self.services: dict[ScopedID, None] = {}
        self.checks: dict[ScopedID, None] = {}
        self.removed_services: dict[ScopedID, None] = {}
        self.removed_checks: dict[ScopedID, ScopedID] = {}
        """Maps each removed check's ID to its service."""

    def mark_service(self, service_id: ScopedID) -> None:
        """Record that a service is new or changed."""
        self.services[service_id] = None
        self.removed_services.pop(service_id, None)

    def mark_check(self, check_id: ScopedID) -> None:
        """Record that a check is new or changed."""
        self.checks[check_id] = None
        self.removed_checks.pop(check_id, None)

    def mark_service_removed(self, service_id: ScopedID) -> None:
        """Record that a service was removed."""
        self.services.pop(service_id, None)
        self.removed_services[service_id] = None

    def mark_check_removed(self, check_id: ScopedID, service_id: ScopedID) -> None:
        """Record that a check was removed."""
        self.checks.pop(check_id, None)
        self.removed_checks[check_id] = service_id


def stagger(seconds: float, agents: int) -> float:
    """Return the pause between two syncs.

    Above 128 agents it is randomized, and on average grows by `seconds` for each doubling. So the servers' load grows
    slowly with the datacenter, and agents that failed together do not retry together.
    """
    doublings = max(0, math.ceil(math.log2(max(1, agents) / 128)))
    return seconds * (1 + doublings * (0.5 + random.random()))
