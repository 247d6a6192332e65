"""Fetches the proxy's snapshot from the local agent, by long polling, and reports its traffic there.

A proxy runs next to every service, so nothing may be imported here that takes much memory, such as aiohttp.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from eventloop.backoff import Backoff
from http_client.api.client import AsyncApiClient, UnreachableError
from http_client.api.protocol import ApiConfig, ApiError, ApiResponse, join_path
from mesh.snapshot.compat import CHECKS_NAMESPACES, CLOSE_PORTS_HEADER, CLOSED_PORTS, deny_all_callers, parse_snapshot
from mesh.snapshot.parts import Snapshot
from mesh.traffic.observations import Observation
from model.errors import UNRESOLVED_ACCESSOR, ACLNotFound, PermissionDenied

log = logging.getLogger("lictor.connect.proxy")

PATH = "/v1/agent/connect/proxy-state"
TRAFFIC_PATH = "/v1/agent/connect/proxy-traffic"
REPORT_TIMEOUT = 10.0
WAIT_SECONDS = 15
"""How long a request waits for a change. An agent that is silent for twice as long counts as gone."""
MAX_INVALID_RESPONSES = 10
"""Consecutive invalid responses after which a proxy exits, rather than keep running with outdated intentions."""
MAX_REFUSALS = 5
"""Consecutive refusals of its token after which a proxy stops listening, unless the agent watches for new denials."""
MAX_RESPONSE_BYTES = 16 << 20
_REFUSED_VERSION = "refused"
"""Differs from the hash of every snapshot, so that the agent responds at once when it accepts the token again."""


class SourceError(Exception):
    """The agent rejected the request; the message says why."""


class AgentSource:
    """The snapshots of one proxy: `proxy` is its ID, or the definition of an unregistered one (an object for JSON)."""

    def __init__(self, config: ApiConfig, proxy: str | dict[str, Any]) -> None:
        # The snapshot is the agent's own: no datacenter or consistency mode.
        local_config = config._replace(params={key: value for key, value in config.params.items() if key == "ns"})
        self._api = AsyncApiClient(local_config, WAIT_SECONDS * 2, MAX_RESPONSE_BYTES, keep_alive=False)
        self._report_api = AsyncApiClient(local_config, REPORT_TIMEOUT, keep_alive=False)
        self._has_token = bool(config.token)
        self._is_refused = False
        """Whether the agent has refused the last report."""
        self._proxy = proxy
        self._proxy_id = ""
        """That of the snapshots: the agent names an unregistered proxy."""
        self._closed_ports = ""
        """The inbound ports that the agent has had closed, separated by commas."""
        self._namespace = ""
        """That of the snapshots. Requests name it, since a deleted token no longer does."""

    async def snapshots(self) -> AsyncIterator[Snapshot | None]:
        """Yield every new snapshot, or None if the namespace was deleted; retries while the agent is unreachable.

        It waits for a proxy's registration. A snapshot lacks the listeners that may admit a denied caller, as while the
        agent refuses the token. Raises SourceError when the agent rejects the first request, or keeps sending invalid
        responses.
        """
        rejections = (400, 404) if isinstance(self._proxy, dict) else (400,)
        version, backoff, succeeded, invalid = "", Backoff(0.25, 5.0), False, 0
        snapshot: Snapshot | None = None
        refusals = 0
        while True:
            try:
                response = await self._fetch(version)
                if response.status in rejections and not succeeded:
                    raise SourceError(response.text)
                if response.status == 410 and version:
                    log.error("the proxy stops serving, as its namespace was deleted")
                    version = ""
                    yield None
                    continue
                is_watched = bool(response.head.all(CLOSE_PORTS_HEADER))
                refusals = refusals + 1 if self._is_token_refused(response) and not is_watched else 0
                has_other_ports = self._note_closed_ports(response)
                if has_other_ports and self._closed_ports and snapshot is not None and version:
                    yield self._without_closed(snapshot, keeps_listening=True)  # That ends their connections.
                    yield self._without_closed(snapshot)
                if refusals == MAX_REFUSALS and snapshot is not None and version:
                    log.error("the proxy accepts no new connections while the agent refuses its token")
                    version = _REFUSED_VERSION
                    yield msgspec.structs.replace(snapshot, listeners=())
                if response.status != 200:
                    raise ApiError(f"{response.status}: {response.text[:200]}", response.status)
                snapshot = parse_snapshot(response.body)
            except msgspec.DecodeError as error:
                invalid += 1
                log.error("cannot read the agent's response, so changed intentions have no effect: error=%s", error)
                if invalid == MAX_INVALID_RESPONSES:
                    raise SourceError(
                        f"the agent's responses cannot be read: {error}; does its version differ from this proxy's?"
                    ) from None
                await asyncio.sleep(backoff.next_delay())
                continue
            except ApiError as error:
                reason = error.reason if isinstance(error, UnreachableError) else error
                log.warning("cannot get the proxy's configuration from the agent: error=%s", reason)
                await asyncio.sleep(backoff.next_delay())
                continue
            backoff.reset()
            succeeded, invalid, self._namespace, self._proxy_id = True, 0, snapshot.namespace, snapshot.proxy_id
            current = response.head.get("X-Consul-ContentHash", "")
            if current != version or not current or has_other_ports:
                version = current
                yield self._without_closed(snapshot)

    def _note_closed_ports(self, response: ApiResponse) -> bool:
        """Note the ports that the agent wants closed; returns whether that is a change. Only a snapshot opens any."""
        ports = response.head.get(CLOSE_PORTS_HEADER)
        if ports == self._closed_ports or (not ports and response.status != 200):
            return False
        if ports:
            log.error("closing ports whose rules are outdated, and admit a denied caller: ports=%s", ports)
        self._closed_ports = ports
        return True

    def _without_closed(self, snapshot: Snapshot, keeps_listening: bool = False) -> Snapshot:
        """Return a snapshot without the closed ports; with `keeps_listening`, they deny all callers instead."""
        if not self._closed_ports:
            return snapshot
        listeners, ports = [], self._closed_ports.split(",")
        for listener, denying in zip(snapshot.listeners, deny_all_callers(snapshot).listeners, strict=True):
            if listener.direction != "inbound" or str(listener.port) not in ports:
                listeners.append(listener)
            elif keeps_listening:
                listeners.append(denying)
        return msgspec.structs.replace(snapshot, listeners=tuple(listeners))

    def _is_token_refused(self, response: ApiResponse) -> bool:
        """Return whether the proxy's token is gone or has lost its permission; an outage of the servers is neither."""
        if response.status != 403 or not self._has_token or UNRESOLVED_ACCESSOR in response.text:
            return False
        return ACLNotFound.TEXT in response.text or PermissionDenied.TEXT in response.text

    async def _fetch(self, version: str) -> ApiResponse:
        params = {"hash": version, "wait": f"{WAIT_SECONDS}s", CHECKS_NAMESPACES: "true"}
        params[CLOSED_PORTS] = self._closed_ports or "none"
        if self._namespace:
            params["ns"] = self._namespace
        if isinstance(self._proxy, dict):
            return await self._api.request("POST", PATH, params, self._proxy)
        return await self._api.request("GET", join_path(PATH, self._proxy), params)

    async def report(self, observations: list[Observation]) -> None:
        """Send what the proxy has counted, once. Failures that `snapshots` meets as well are not logged again."""
        path = join_path(TRAFFIC_PATH, self._proxy_id)
        try:
            response = await self._report_api.request("PUT", path, {"ns": self._namespace}, observations)
        except ApiError as error:
            log.debug("cannot report traffic: error=%s", error)
            return
        was_refused, self._is_refused = self._is_refused, response.status not in (200, 404, 503)
        if self._is_refused and not was_refused:
            log.warning(
                "the agent refuses reports of traffic: status=%d error=%s", response.status, response.text[:200]
            )
