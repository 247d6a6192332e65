"""Fake servers that list the registered proxies with their states."""

import asyncio
from typing import Any

from http_client.api.protocol import ApiError
from http_client.api.proxy_statuses import PATH, Row


def proxy_row(proxy_id: str, service: str, **fields: Any) -> Row:
    """Return the status of a current sidecar on the node `n`."""
    row = {"Node": "n-virtual", "ID": proxy_id, "Service": service, "Kind": "connect-proxy", "State": "current"}
    return row | {"Reason": "", "AdmitsDenied": False, "ClosedPorts": None, "IsDiverted": False, "Index": 0} | fields


class ProxyServers:
    """A proxy confirms an index at the second request for it, unless its Pod is `stuck`."""

    def __init__(self) -> None:
        self.registrations: dict[str, dict[str, Any]] = {}
        self.index = 1
        self.stuck: set[str] = set()
        self.state = "current"
        self.status = 200
        self.queries: list[dict[str, Any]] = []
        self.empty: set[str] = set()
        """The services that have lost their last ready instance at some time."""
        self._asked = 0

    def list_ready(self, service: str) -> set[str]:
        """Return the Pods that get the calls of a service."""
        return {
            body["Service"]["Meta"]["pod-name"]
            for body in self.registrations.values()
            if body["Service"]["Service"] == f"{service}-sidecar-proxy" and body["Check"]["Status"] == "passing"
        }

    async def put(self, path: str, body: dict[str, Any]) -> None:
        if path.startswith("/v1/namespace"):
            raise ApiError("older agents are running", 400)
        await asyncio.sleep(0.005)
        had_instances = bool(self.list_ready("web"))
        self.index += 1
        if path == "/v1/catalog/register":
            self.registrations[body["Service"]["ID"]] = body
        else:
            self.registrations.pop(body.get("ServiceID", ""), None)
        if had_instances and not self.list_ready("web"):
            self.empty.add("web")

    async def get(self, path: str, **query: Any) -> Any:
        if path == "/v1/catalog/nodes":
            return [{"Node": "n-virtual"}]
        if path.startswith("/v1/health/node/"):
            return [body["Check"] for body in self.registrations.values()]
        if path.startswith("/v1/catalog/node-services/"):
            return {"Services": [body["Service"] for body in self.registrations.values()]}
        if path != PATH:
            return None
        self.queries.append(query)
        if self.status == 404:
            return None
        if self.status != 200:
            raise ApiError("it cannot be listed", self.status)
        rows = []
        for proxy_id, body in self.registrations.items():
            if body["Service"]["Service"] == f"{query['service']}-sidecar-proxy":
                index = 0 if body["Service"]["Meta"]["pod-name"] in self.stuck else self._asked
                rows.append(proxy_row(proxy_id, query["service"], State=self.state, Index=index))
        index = query["min-index"] or self.index
        self._asked = max(self._asked, index)
        return {"Proxies": rows, "Index": index}

    async def blocking_get(self, path: str, index: int, wait: str) -> None:
        await asyncio.Event().wait()
