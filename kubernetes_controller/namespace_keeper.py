"""Creates lictor's namespaces when they are first needed, removes them, and follows the label that moves one."""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

import msgspec

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.objects import Namespace
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespaces import MOVE, STEPS, NamespaceMap
from mesh.services.labels import KUBERNETES_NAMESPACE
from model.kinds import SHARED_KINDS, EntryKind
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, spelled, stored

log = logging.getLogger("lictor.kubernetes")

CREATOR = "k8s-cluster"
"""The key in a namespace's metadata for the Kubernetes cluster whose controller created it."""
REFRESH_INTERVAL = 60.0
RETRY_INTERVAL = 2.0
"""Seconds for which a refusal is repeated without asking the servers again."""
STEP_TIME = 5.0
"""Seconds for which a step of a move stays in force at least, so that all proxies get it before the next."""
STEP_POLL_INTERVAL = 0.5
_CONTENTS = (
    *(f"/v1/config/{kind}" for kind in EntryKind if kind not in (*SHARED_KINDS, EntryKind.BOUND_API_GATEWAY)),
    "/v1/catalog/services",
    "/v1/session/list",
)
_ACL_CONTENTS = ("/v1/acl/tokens", "/v1/acl/roles", "/v1/acl/auth-methods", "/v1/acl/policies")
_BUILTIN_POLICY = "namespace-management"

Row = dict[str, Any]


async def list_namespaces(cluster: AsyncApiClient) -> dict[str, Row]:
    """Return lictor's namespaces by stored name; none if they are not enabled. Raises ApiError."""
    try:
        await cluster.get("/v1/config/mesh/mesh", ns=DEFAULT_NAMESPACE)
    except ApiError as error:
        if error.status != 400:  # The parameter is refused until they are enabled.
            raise
        return {}
    rows = await cluster.get("/v1/namespaces") or ()
    return {stored(row["Name"]): row for row in rows if not row.get("DeletedAt")}


async def list_in_all_namespaces(cluster: AsyncApiClient, path: str) -> list[msgspec.Raw]:
    """Return the rows at a path, whether or not namespaces are enabled. Raises ApiError."""
    try:
        return await cluster.get_items(path, ns=ANY_NAMESPACE)
    except ApiError as error:
        if error.status != 400:  # The response while they are not.
            raise
        return await cluster.get_items(path)


def mirrored_from(row: Row) -> str:
    """Return the Kubernetes namespace that a namespace is for, or ""."""
    return str((row.get("Meta") or {}).get(KUBERNETES_NAMESPACE, ""))


class NamespaceKeeper:
    """Keeps the namespaces that a `NamespaceMap` leads to, and the map's steps."""

    def __init__(self, context: ControllerContext) -> None:
        self._context = context
        self._cluster = context.cluster
        self._namespaces = context.informers.namespaces
        self.map = NamespaceMap(context.settings.mirroring)
        self._rows: dict[str, Row] = {}
        self._refusals: dict[str, tuple[float, str]] = {}
        self._lock = asyncio.Lock()
        self._is_in_use = False
        self.changed = Signal[()]()
        """Emitted when a move takes a step, when `is_in_use` becomes true, and when a namespace has been lost."""
        self.has_joining_pods: Callable[[str], bool] = lambda name: False
        """Returns whether Pods of a Kubernetes namespace are waiting for their proxies to get calls under new names."""
        self._held_until: dict[str, float] = {}
        """By Kubernetes namespace, when its move may take the next step."""
        self._queue = context.reconciler.add("moving the namespace", self._follow_label)
        self._queue.watch(self._namespaces, self._namespace_changed)
        context.reconciler.add_singleton(
            "removing unused namespaces", self.remove_unused, resync=REFRESH_INTERVAL, max_backoff=REFRESH_INTERVAL
        )

    def list_mirrored(self) -> set[str]:
        """Return the Kubernetes namespaces that the servers' namespaces may be for, including deleted ones."""
        prefix = self.map.mirroring.prefix
        names = map(spelled, self._rows if self.map.mirroring.is_enabled else ())
        return {*self.map.steps, *(name.removeprefix(prefix) for name in names if name.startswith(prefix))}

    def list_versions(self) -> dict[str, int]:
        """Return the index at which each namespace was created."""
        return {name: row.get("CreateIndex", 0) for name, row in self._rows.items()}

    def is_enabled(self) -> bool:
        """Return whether the servers have namespaces."""
        return bool(self._rows)

    def is_in_use(self) -> bool:
        """Return whether Pods may be outside `default`, so that proxies must be able to read all namespaces."""
        return self._is_in_use

    def _update_use(self) -> None:
        mirroring = self.map.mirroring
        if self._rows and not self._is_in_use and (mirroring.is_enabled or mirroring.destination or self.map.steps):
            self._is_in_use = True
            self.changed.emit()

    def _set_step(self, name: str, step: str) -> None:
        self.map.set_step(name, step)
        self._held_until[name] = time.monotonic() + STEP_TIME
        if not step:
            del self._held_until[name]
        self.changed.emit()

    async def refresh(self) -> None:
        """Read the namespaces, and resume the moves into existing ones. Raises ApiError."""
        async with self._lock:
            before, self._rows = self._rows, await list_namespaces(self._cluster)
            self._is_in_use &= bool(self._rows)  # After a restore, they may have to be enabled again.
        if before.keys() - self._rows.keys():
            self.changed.emit()
        for namespace in self._namespaces:
            name, step = namespace.metadata.name, namespace.metadata.labels.get(MOVE, "")
            if step and name not in self.map.steps and mirrored_from(self._rows.get(self.map.mirror(name), {})) == name:
                self._set_step(name, step if step in STEPS else STEPS[0])
        self._update_use()

    async def ensure(self, namespace: str) -> str:
        """Create the namespaces that a Kubernetes namespace needs; returns why the servers refuse, or "".

        Raises ApiError when they cannot be reached.
        """
        for target in self.map.targets(namespace):
            if reason := await self._create(target, "" if self.map.is_shared(target) else namespace):
                return reason
        return ""

    async def _create(self, target: str, source: str) -> str:
        if not target or target in self._rows:
            return ""
        async with self._lock:
            refused_at, reason = self._refusals.pop(target, (0.0, ""))
            if reason and time.monotonic() < refused_at + RETRY_INTERVAL:
                self._refusals[target] = refused_at, reason
                return reason
            try:
                if target not in self._rows:
                    self._rows[target] = await self._read_or_write(target, source)
            except ApiError as error:
                if not error.status:
                    raise
                reason = f"lictor's namespace {target!r} cannot be created: {error}"
                if self.map.mirroring.is_enabled and not self._rows:
                    reason += "; to keep all services in default, install with -mirror-namespaces=false"
                self._refusals[target] = time.monotonic(), reason
                return reason
        self._update_use()
        return ""

    async def _read_or_write(self, target: str, source: str) -> Row:
        path = join_path("/v1/namespace", target)
        row: Row | None = await self._cluster.get(path)
        if row is None or row.get("DeletedAt"):  # A write would replace an existing definition.
            meta = {"external-source": "kubernetes", CREATOR: self._context.cluster_id}
            meta |= {KUBERNETES_NAMESPACE: source} if source else {}
            row = await self._cluster.put(path, {"Description": "Created by lictor's controller", "Meta": meta})
            log.info("created a namespace: name=%s", target)
        assert row is not None
        return row

    def _namespace_changed(self, before: Namespace | None, after: Namespace | None) -> None:
        namespace = after or before
        assert namespace is not None
        if MOVE in namespace.metadata.labels or namespace.metadata.name in self.map.steps:
            self._queue.add(namespace.metadata.name)

    async def _follow_label(self, name: str) -> None:
        namespace = self._namespaces.get(("", name))
        step = namespace.metadata.labels.get(MOVE, "") if namespace is not None else ""
        if step and (reason := await self._move_obstacle(name, step)):
            await self.warn(name, f"{MOVE}={step}: {reason}")
            self._queue.add_after(name, REFRESH_INTERVAL)
            return
        next_step = self._choose_step(name, step)
        if next_step != self.map.steps.get(name, ""):
            log.info("moving a namespace: name=%s step=%s", name, next_step or "none")
            self._set_step(name, next_step)
        if next_step != step:
            self._queue.add_after(name, STEP_POLL_INTERVAL)
        self._update_use()

    def _choose_step(self, name: str, wanted: str) -> str:
        """Return the step that can be in force now. A move skips none, and leads no address to unprepared Pods."""
        current = self.map.steps.get(name, "")
        if not (current and wanted) or current == wanted or self.map.mirroring.is_enabled:
            return wanted
        if time.monotonic() < self._held_until[name] or self.has_joining_pods(name):
            return current
        position = STEPS.index(current)
        return STEPS[position + 1 if STEPS.index(wanted) > position else position - 1]

    async def warn(self, name: str, text: str) -> None:
        """Record an event about the move of a Kubernetes namespace."""
        if (namespace := self._namespaces.get(("", name))) is not None:
            await self._context.events.warn("Namespace", "v1", namespace.metadata, "NotMoved", text)

    async def _move_obstacle(self, name: str, step: str) -> str:
        """Return why a label cannot take effect, or "". Users who control only one namespace may be able to set it."""
        target = self.map.mirror(name)
        if step not in STEPS:
            return f"the step must be {', '.join(STEPS[:-1])} or {STEPS[-1]}"
        if self.map.is_shared(target):
            return "its services are in the namespace of that name already"
        if self.map.mirroring.is_enabled:
            return ""
        if reason := await self._create(target, name):
            return reason
        if mirrored_from(self._rows.get(target, {})) != name:
            return (
                f"lictor's namespace {target!r} belongs to others; to share it, run "
                f"`lictor namespace update -name={target} -meta={KUBERNETES_NAMESPACE}={name}`"
            )
        return ""

    async def remove_unused(self) -> None:
        """Delete the empty namespaces that were created for Kubernetes namespaces that are gone. Raises ApiError."""
        await self.refresh()
        for target, row in list(self._rows.items()):
            source = mirrored_from(row)
            is_ours = source and row["Meta"].get(CREATOR) == self._context.cluster_id
            if is_ours and await self._namespaces.is_gone(("", source)) and await self._is_empty(target, row):
                async with self._lock:
                    if self._namespaces.get(("", source)) is None:
                        del self._rows[target]
                        self._rows.setdefault("", {})
                        await self._cluster.call("DELETE", join_path("/v1/namespace", target))
                        log.info("removed a namespace that Kubernetes no longer has: name=%s", target)

    async def _is_empty(self, target: str, row: Row) -> bool:
        """Return whether deleting a namespace would lose nothing, in any datacenter."""
        if any((row.get("Quotas") or {}).values()) or any((row.get("ACLs") or {}).values()):
            return False
        for datacenter in await self._cluster.get("/v1/catalog/datacenters"):
            if await self._cluster.get("/v1/kv/", keys=True, separator="/", ns=target, dc=datacenter):
                return False
            for path in (*_CONTENTS, *(_ACL_CONTENTS if self._context.settings.auth_method else ())):
                items = await self._cluster.get(path, ns=target, dc=datacenter) or ()
                if any(not path.endswith("/policies") or item["Name"] != _BUILTIN_POLICY for item in items):
                    return False
        return True
