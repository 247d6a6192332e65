"""Traffic statistics of a made-up mesh, served to a browser in place of the agent's."""

import math
import random
import zlib
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from playwright.sync_api import Page, Route

from tests.support.process import Agent

ROUTES = "**/v1/traffic/**"


class Flow(NamedTuple):
    """Calls each second between services, written as `NAME` or `NAMESPACE/NAME`. Without a latency they are TCP."""

    source: str
    destination: str
    rate: float
    errors: float = 0
    denied: float = 0
    latency: float | None = 8
    subset: str = ""
    route: str = ""


def describe(key: str, service: str, namespace_key: str = "") -> dict[str, str]:
    namespace, _, name = service.rpartition("/")
    return {key: name, **({namespace_key or f"{key}Namespace": namespace} if namespace else {})}


def add_up(flows: list[Flow], seconds: int, swing: float = 1) -> dict[str, Any]:
    def total(calls: Iterable[float]) -> int:
        return round(sum(calls) * seconds * swing)

    connections = total(flow.rate for flow in flows if flow.latency is None)
    median = max((flow.latency * swing for flow in flows if flow.latency), default=None)
    return {
        "Requests": total(flow.rate for flow in flows if flow.latency),
        "Connections": connections,
        "Errors": total(flow.rate * flow.errors for flow in flows),
        "Denied": total(flow.rate * flow.denied for flow in flows),
        "Audited": 0,
        "BytesSent": 900 * connections,
        "BytesReceived": 14_000 * connections,
        **{name: median and median * factor for name, factor in (("P50", 1), ("P95", 3), ("P99", 5))},
        "Seconds": seconds,
    }


@dataclass
class Statistics:
    """Answers `/v1/traffic/`. One proxy of each service in `silent` does not report, and its series have a gap."""

    flows: list[Flow]
    silent: tuple[str, ...] = ()
    change: str = "Version v2 was deployed."
    first_latency: float | None = None
    queries: list[tuple[str, dict[str, list[str]]]] = field(default_factory=list)

    def serve(self, page: Page) -> None:
        """Answer the page's requests from now on."""
        page.route(ROUTES, self._answer)

    def _answer(self, route: Route) -> None:
        url = urlsplit(route.request.url)
        name, query = url.path.rpartition("/")[2], parse_qs(url.query)
        self.queries.append((name, query))
        since, by, wanted = query.get("since", ["5m"])[0], query.get("by", [""])[0], query.get("service", [])
        seconds = int(since[:-1]) * {"m": 60, "h": 3600}[since[-1]]
        start = datetime.now(UTC) - timedelta(seconds=seconds)
        if name == "pairs":
            period = {"X-Lictor-Traffic-Start": start, "X-Lictor-Traffic-End": start + timedelta(seconds=seconds)}
            headers = {key: time.isoformat() for key, time in period.items()}
            route.fulfill(json=self._pairs(wanted, by, seconds), headers=headers)
        elif name == "services":
            route.fulfill(json=self._services(wanted, seconds))
        elif name == "series":
            points = min(int(query["points"][0]), seconds // 10)
            series = [one for service in wanted for one in self._series(service, by, seconds // points, points)]
            route.fulfill(json={"Start": start.isoformat(), "Step": seconds // points, "Series": series})
        elif name == "changes" and wanted:
            changes = ((0.7, "deployment", self.change), (0.2, "config", "The service-splitter was changed."))
            rows = [(start + timedelta(seconds=seconds * at), kind, text) for at, kind, text in changes]
            route.fulfill(json=[{"Time": time.isoformat(), "Kind": kind, "Text": text} for time, kind, text in rows])
        else:
            route.fallback()

    def _pairs(self, wanted: list[str], by: str, seconds: int) -> list[dict[str, Any]]:
        groups = defaultdict(list)
        for flow in self.flows:
            if not wanted or flow.source in wanted or flow.destination in wanted:
                groups[flow.source, flow.destination, *(("", "") if by else (flow.subset, flow.route))].append(flow)
        return [
            describe("Source", source)
            | describe("Destination", destination)
            | {"Subset": subset, "Route": route, "LastSeen": "2026-01-01T00:00:00Z", **add_up(flows, seconds)}
            for (source, destination, subset, route), flows in groups.items()
        ]

    def _services(self, wanted: list[str], seconds: int) -> list[dict[str, Any]]:
        groups = defaultdict(list, {name: [] for name in self.silent})
        for flow in self.flows:
            groups[flow.destination].append(flow)
            groups[flow.source] += [flow] if flow.route else []
        return [
            describe("Service", name, "Namespace")
            | {"Proxies": 2, "Missing": [{"Node": "far", "ID": f"{name}-proxy"}] * (name in self.silent)}
            | add_up(flows, seconds)
            for name, flows in groups.items()
            if not wanted or name in wanted
        ]

    def _series(self, service: str, by: str, step: int, points: int) -> list[dict[str, Any]]:
        groups = defaultdict(list)
        for flow in self.flows:
            if service == (flow.source if by in ("destination", "route") else flow.destination):
                groups[getattr(flow, by, "")].append(flow)
            elif flow.route and flow.source == service and not by:
                groups[""].append(flow)

        def point(name: str, at: int) -> dict[str, Any] | None:
            seed = zlib.crc32(f"{service}{name}".encode())
            swing = 1 + 0.15 * math.sin(at / 7 + seed) + random.Random(seed + at).uniform(-0.05, 0.05)
            slow = {"P99": self.first_latency} if self.first_latency and not at else {}
            is_gap = service in self.silent and 0.4 < at / points < 0.5
            return None if is_gap else add_up(groups[name], step, swing) | slow

        return [
            {"Service": service, "Name": name, "Points": [point(name, at) for at in range(points)]} for name in groups
        ]


def register(agent: Agent, upstreams: dict[str, list[str]], checks: dict[str, list[str]] | None = None) -> None:
    """Put services with sidecars into the catalog. `checks` has each instance's output; one that is not empty fails."""
    operations: list[dict[str, Any]] = []
    for service, called in upstreams.items():
        names = describe("Service", service, "Namespace")
        ends = [
            describe("DestinationName", one, "DestinationNamespace") | {"LocalBindPort": 1 + at}
            for at, one in enumerate(called)
        ]
        for number, output in enumerate((checks or {}).get(service, [""])):
            key = f"{names['Service']}-{number}"
            proxy = {"DestinationServiceName": names["Service"], "DestinationServiceID": key, "Upstreams": ends}
            sidecar = {"ID": f"{key}-p", "Service": f"{names['Service']}-p", "Kind": "connect-proxy", "Proxy": proxy}
            for row in ({"ID": key}, sidecar):
                operations.append({"Service": {"Verb": "set", "Node": "far", "Service": names | row | {"Port": 1}}})
            if output:
                check = {"Node": "far", "CheckID": key, "Name": "health", "ServiceID": key, "Output": output}
                check |= {"Status": "critical", "Namespace": names.get("Namespace", "")}
                operations.append({"Check": {"Verb": "set", "Check": check}})
    agent.json("PUT", "/v1/catalog/register", {"Node": "far", "Address": "10.0.0.1"})
    for at in range(0, len(operations), 64):
        agent.json("PUT", "/v1/txn", operations[at : at + 64])


REFUSED = 'Get "http://127.0.0.1:9008/health": dial tcp 127.0.0.1:9008: connect: connection refused'
STORE = [
    Flow("edge", "frontend", 180, route="storefront"),
    Flow("edge", "search", 24, route="search-api"),
    Flow("frontend", "catalog", 260),
    Flow("frontend", "cart", 36, latency=6, subset="v1"),
    Flow("frontend", "cart", 14, errors=0.9, latency=40, subset="v2"),
    Flow("frontend", "checkout", 6, errors=0.02, latency=70),
    Flow("frontend", "recommendations", 42),
    Flow("search", "catalog", 20),
    Flow("recommendations", "catalog", 40),
    Flow("checkout", "cart", 6, subset="v1"),
    Flow("checkout", "payments", 2, errors=1),
    Flow("checkout", "inventory", 5),
    Flow("checkout", "shipping", 3),
    Flow("checkout", "catalog", 9),
    Flow("cart", "redis", 4, latency=None),
    Flow("catalog", "postgres", 1.5, latency=None),
    Flow("inventory", "postgres", 0.2, latency=None),
    Flow("reports", "payments", 0.5, denied=1),
]


def open_store(agent: Agent) -> Statistics:
    """Register fourteen services: one is down, one partly, and a canary fails. `reports` calls without an upstream."""
    upstreams: dict[str, list[str]] = {name: [] for flow in STORE for name in flow[:2]} | {"email": []}  # type: ignore[misc]
    for source, destination in sorted({flow[:2] for flow in STORE[:-1]} | {("checkout", "email")}):
        upstreams[source].append(destination)
    register(agent, upstreams, {"payments": [REFUSED], "catalog": ["", "", "", REFUSED], "frontend": ["", "", ""]})
    return Statistics(list(STORE), silent=("inventory",))


def invent_flows(names: list[str], count: int, teams: int) -> list[Flow]:
    """Return calls between services, mostly within a team: every `teams`-th name. A few of them fail."""
    chance, flows = random.Random(1), {}
    while len(flows) < count:
        at = chance.randrange(len(names))
        to = at + teams * chance.randint(1, 9) + (0 if chance.random() < 0.85 else chance.choice((1, 3)))
        if to < len(names):
            errors = 0.3 * (to % 97 == 50)
            flows[at, to] = Flow(names[at], names[to], 10 ** chance.uniform(-1, 2), errors)
    return list(flows.values())
