"""Follows the agent with blocking queries, and keeps the kernel's tables current.

While the agent or the servers do not respond, the tables stay as they are. When ACLs deny or filter a read, they refuse
connections: what is hidden may be a proxy, an intention or a policy.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import msgspec

from agent.balancer.instances import InstanceList, MissingBlockError
from agent.balancer.kernel import Kernel
from agent.balancer.plan import Plan, Service
from agent.balancer.selection import PORTS_KEY, Entry, Intentions
from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, ApiResponse, Params, blocking_params, join_path
from model.go.json import JsonError, decode_json
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, stored
from model.structs.workload_policy import WorkloadPolicyConfigEntry

log = logging.getLogger("lictor.balancer")

WAIT = "30s"
"""The length of a blocking query, and so the longest time for which a change of permissions goes unnoticed."""
POLL_INTERVAL = 1.0
"""Seconds between checks of what has no blocking query: cgroups, and the agent's own services."""
ADDRESS_INTERVAL = 30.0
"""Seconds between reads of an address. While its entry exists, only a restored snapshot changes it."""
NAMESPACES_INTERVAL = 10.0
_PROBE = "/v1/agent/checks"
"""Read only to see whether the agent accepts a namespace, which needs no permissions and works with any release."""
_POLICIES = f"/v1/config/{EntryKind.WORKLOAD_POLICY}"
_FORBIDDEN, _ACLS_DISABLED = 403, 401


class Follower:
    """Balances up to `max_services` of the services that ask for it; if there are `names`, only those."""

    def __init__(
        self, api: AsyncApiClient, has_token: bool, kernel: Kernel, names: Collection[str], max_services: int
    ) -> None:
        self._api = api
        self._has_token = has_token
        self._kernel = kernel
        self._names = names
        self._max_services = max_services
        self._plan = Plan(kernel.list_addresses())
        self._changed = asyncio.Event()
        self._only: dict[str, Service] | None = None
        """The services whose instances or proxies were read since the last update; None if anything else was."""
        self._group: asyncio.TaskGroup
        self._tasks: dict[str, list[asyncio.Task[None]]] = {}
        self._list_tasks: list[asyncio.Task[None]] = []
        self._list_params: Params = {}
        self._polls = asyncio.Semaphore(4)
        """Bounds the connections for reads that do not block; the agent limits those of a host."""

    async def run(self) -> None:
        """Run until cancelled. Raises an ExceptionGroup with OSError if the kernel rejects a change."""
        async with asyncio.TaskGroup() as self._group:
            self._group.create_task(self._keep_attached())
            self._follow(_PROBE, {"ns": ANY_NAMESPACE}, self._set_namespaces, self._plan.denials, NAMESPACES_INTERVAL)
            while await self._changed.wait():
                self._changed.clear()
                only, self._only = self._only, {}
                if changes := self._plan.take_changes(None if only is None else only.values()):
                    await asyncio.to_thread(self._kernel.update, changes)

    async def _keep_attached(self) -> None:
        missing: list[Path] = []
        while True:
            known, missing = missing, self._kernel.attach()
            for path in set(missing) - set(known):
                log.warning("waiting for a cgroup that was removed: path=%s", path)
            await asyncio.sleep(POLL_INTERVAL)

    def _set_namespaces(self, body: bytes) -> None:
        """Follow the lists of all namespaces; the API accepts that wildcard only once namespaces are enabled."""
        denials, params = self._plan.denials, {"ns": ANY_NAMESPACE if body else ""}
        if params == self._list_params:
            return
        for task in self._list_tasks:
            task.cancel()
        self._plan.with_intentions = self._plan.policies = None
        self._list_params = params
        self._list_tasks = [
            self._follow(f"/v1/config/{EntryKind.SERVICE_DEFAULTS}", params, self._set_entries, denials),
            self._follow(f"/v1/config/{EntryKind.SERVICE_INTENTIONS}", params, self._set_intentions, denials),
            self._follow(_POLICIES, params, self._set_policies, denials),
            self._follow("/v1/agent/services", params, self._set_local_services, denials, POLL_INTERVAL),
        ]

    def _set_local_services(self, body: bytes) -> None:
        proxies = {name: service.get("Proxy") or {} for name, service in msgspec.json.decode(body).items()}
        self._plan.transparent_proxies = [name for name, proxy in proxies.items() if proxy.get("Mode") == "transparent"]

    def _set_intentions(self, body: bytes) -> None:
        entries = msgspec.json.decode(body, type=list[Intentions])
        self._plan.with_intentions = {entry.service for entry in entries if entry.is_enforced}

    def _set_policies(self, body: bytes) -> None:
        items = msgspec.json.decode(body, type=list[msgspec.Raw])
        entries = (decode_json(WorkloadPolicyConfigEntry, bytes(item), unknown="ignore") for item in items)
        self._plan.policies = [msgspec.structs.replace(entry, namespace=stored(entry.namespace)) for entry in entries]

    def _set_entries(self, body: bytes) -> None:
        entries = self._select_entries(msgspec.json.decode(body, type=list[Entry]))
        services = self._plan.services = self._plan.services or {}
        for name, service in list(services.items()):
            # An entry that was deleted and written again may have another address.
            if name not in entries or entries[name].create_index != service.entry.create_index:
                del services[name]
            # The spelling of `default` changes when namespaces are enabled, or disabled by a restored snapshot.
            if name not in services or entries[name].namespace != service.entry.namespace:
                for task in self._tasks.pop(name):
                    task.cancel()
        for name, entry in entries.items():
            services.setdefault(name, Service(entry)).entry = entry
            if name not in self._tasks:
                self._tasks[name] = self._follow_service(services[name])

    def _select_entries(self, entries: list[Entry]) -> dict[str, Entry]:
        selected = {
            entry.service: entry
            for entry in sorted(entries, key=lambda entry: entry.create_index)
            if PORTS_KEY in (entry.meta or ()) and (not self._names or entry.service in self._names)
        }
        if (missing := sorted(set(self._names) - set(selected))) or not selected:
            log.warning("no service-defaults entry has Meta.%s: services=%s", PORTS_KEY, ",".join(missing) or "*")
        if excess := list(selected)[self._max_services :]:
            log.error("not balancing %d services beyond -max-services: first=%s", len(excess), excess[0])
        return dict(list(selected.items())[: self._max_services])

    def _follow_service(self, service: Service) -> list[asyncio.Task[None]]:
        def set_address(body: bytes) -> None:
            service.address = (msgspec.json.decode(body)["Chain"].get("AutoVirtualIPs") or [""])[0]
            if not service.address:
                raise ApiError("the servers have not assigned a virtual address")

        def set_instances(body: bytes) -> None:
            instances.read(body)
            service.instances = instances

        def set_proxies(body: bytes) -> None:
            proxies.read(body)
            proxies.take_changes()
            service.has_proxies = bool(proxies.rows)

        instances, proxies = service.instances or InstanceList(), InstanceList()
        name, params, denials = service.entry.name, {"ns": service.entry.namespace}, service.denials
        blocks = {**params, "blocks": True, "wait": WAIT}  # With a wait, even the first read opens the agent's view.
        return [
            self._follow(join_path("/v1/discovery-chain", name), params, set_address, denials, ADDRESS_INTERVAL),
            self._follow(join_path("/v1/health/service", name), blocks, set_instances, denials, only=service),
            self._follow(join_path("/v1/health/connect", name), blocks, set_proxies, denials, only=service),
        ]

    def _follow(
        self,
        path: str,
        params: Params,
        accept: Callable[[bytes], Any],
        denials: dict[str, str],
        interval: float = 0.0,
        only: Service | None = None,
    ) -> asyncio.Task[None]:
        """Start passing a path's complete responses to `accept`: as they change, or every `interval` seconds.

        `only` is the service whose table alone depends on them.
        """

        async def follow() -> None:
            index, failure, backoff = 0, "", Backoff(0.1, 2.0, UP_TO_HALF_LESS)
            while True:
                try:
                    response = await self._read(path, params, index)
                    if not (index or interval or self._has_token):  # Enabling ACLs takes a restart of the agent.
                        await self._require_no_acls()
                    accept(response.body)
                except (ApiError, JsonError, msgspec.DecodeError) as error:
                    if isinstance(error, MissingBlockError) and index:
                        index = 0
                        continue
                    if isinstance(error, ApiError) and error.status == _FORBIDDEN:
                        denials[path] = str(error)
                    if str(error) != failure:
                        log.warning("cannot read from the agent: path=%s error=%s", path, error)
                    index, failure, pause = 0, str(error), backoff.next_delay()
                else:
                    denials.pop(path, None)
                    backoff.reset()
                    index, failure, pause = 0 if interval else response.next_index(index), "", interval
                if only is None or self._only is None:
                    self._only = None
                else:
                    self._only[only.entry.service] = only
                self._changed.set()
                await asyncio.sleep(pause or (0 if index else POLL_INTERVAL))

        return self._group.create_task(follow())

    async def _read(self, path: str, params: Params, index: int) -> ApiResponse:
        """Return a response from which nothing is hidden. Raises ApiError, with the status 403 if something may be."""
        try:
            return await self._request(path, params, index)
        except ApiError as error:
            if error.status != _FORBIDDEN:
                raise
        # An agent without servers, as after a restart, denies valid tokens. That is an outage, and no refusal.
        await self._look_up_token()
        return await self._request(path, params, 0)

    async def _request(self, path: str, params: Params, index: int) -> ApiResponse:
        if index:
            response = await self._api.request("GET", path, {**params, **blocking_params(index, WAIT)})
        else:
            async with self._polls:
                response = await self._api.request("GET", path, params)
        if path == _PROBE:
            return response._replace(body=b"") if response.status == 400 else response.require(200)
        if path == _POLICIES and response.status != 200 and "invalid config entry kind" in response.text:
            return response._replace(body=b"[]")  # Releases before 0.7 have none.
        if response.require(200).head.get("X-Consul-Results-Filtered-By-ACLs") == "true":
            raise ApiError("ACLs hide results: the token must read all services, intentions and nodes", _FORBIDDEN)
        return response

    async def _require_no_acls(self) -> None:
        """Raise ApiError if ACLs are enabled: responses to anonymous callers do not say that they are filtered."""
        if await self._look_up_token() != _ACLS_DISABLED:
            raise ApiError("ACLs are enabled: set CONSUL_HTTP_TOKEN or -token-file", _FORBIDDEN)

    async def _look_up_token(self) -> int:
        """Return the status of reading the own token. Raises ApiError if ACLs are enabled and no leader responds."""
        async with self._polls:
            response = await self._api.request("GET", "/v1/acl/token/self", {"consistent": True})
        return response.require(200, _ACLS_DISABLED, _FORBIDDEN).status
