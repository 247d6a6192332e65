"""The targets of calls to a name: its chain, as its caller's proxy applies it."""

from collections.abc import Iterable
from typing import NamedTuple

from mesh.chains import L7_PROTOCOLS, UDP, dialed_routes
from mesh.explain.facts import Call, CallPath, Unknown
from mesh.explain.findings import Findings, Level
from mesh.explain.requests import Request, apply_route, covers, describe_match, matches
from mesh.explain.timeouts import report_route_timeouts
from mesh.localities import BY_LOCALITY
from mesh.requests import RequestMatch
from mesh.snapshot.redelivery import RETRIES
from mesh.snapshot.traffic import request_match, retry_policy
from model.structs.discovery_chain import (
    CompiledDiscoveryChain,
    DiscoveryFailover,
    DiscoveryResolver,
    DiscoveryRoute,
    DiscoverySplit,
    DiscoveryTarget,
)
from model.structs.routing import HTTPFault, ServiceRouteDestination

_BROKEN = {
    "circular resolver redirect": "redirect-loop",
    "circular reference": "splitter-loop",
    "inconsistent protocols": "protocol-mismatch",
    "does not permit advanced routing": "protocol-without-routing",
    "does not have a subset": "subset-undefined",
}
"""Parts of the compiler's errors, with the kind of finding for each."""


class Branch(NamedTuple):
    """A subset of the calls, and their targets, of which the first healthy one is used.

    `which` describes them, "" for all calls. With `regions` those after the first are tried by their distance, and
    these regions before other remote ones. `request` is the explained one, as a route changes it. `retries` are the
    further attempts for an undelivered call, `protocol` is that of its chain. The caller waits for `timeout` seconds:
    0 without a limit, None by default.
    """

    which: str
    targets: tuple[DiscoveryTarget, ...]
    regions: tuple[str, ...] | None = None
    request: Request | None = None
    retries: int = RETRIES
    protocol: str = ""
    timeout: float | None = None


def report_missing_chain(call: Call, chain: Unknown, findings: Findings) -> None:
    """Report why there is no chain."""
    if chain.why == "rights":
        findings.hidden("not-visible", f"The routing of {call.destination} is not visible: {chain.reason}")
    elif chain.why != "unasked":
        kind = next((kind for part, kind in _BROKEN.items() if part in chain.reason), "chain-broken")
        findings.fault(kind, f"The entries for {call.destination} contradict each other: {chain.reason}")


def list_branches(call: Call, chain: CompiledDiscoveryChain, findings: Findings) -> list[Branch]:
    """Return the branches that the calls take, and report the effects of routes."""
    nodes = chain.nodes or {}
    start = nodes[chain.start_node]
    if start.caller_routes or any(route.definition.callers for route in chain.tcp_routes or ()):
        findings.note("other-callers", "This does not apply to the callers that have routes of their own (Callers)")
    if chain.tcp_routes:
        return tcp_branches(chain)
    if start.type != "router":
        return _route_branches(chain, DiscoveryRoute(next_node=chain.start_node), "", findings)
    if numbers := ", ".join(map(str, sorted(dialed_routes(start)))):
        findings.note("other-ports", f"This does not apply to calls to port {numbers}, which have routes of their own")
    routes = start.routes or []
    route_matches = [request_match(route) for route in routes]
    for number, later in enumerate(route_matches[:-1]):  # The last one is added by the compiler.
        earlier = next(
            (earlier_match for earlier_match in route_matches[:number] if covers(earlier_match, later)), None
        )
        if earlier is not None:
            text = f"the route for {describe_match(earlier)} matches all its requests first"
            findings.warn("route-never-matches", f"The route for {describe_match(later)} never matches: {text}")
    if call.request is not None:
        for route, match in zip(routes, route_matches, strict=True):
            if matches(match, call.request):
                findings.note("route-taken", f"The request uses the route for {describe_match(match)}")
                destination = route.destination
                if is_aborted(destination.fault, "requests of this route", findings) or _ends_at_proxy(route, findings):
                    return []
                routed_request = apply_route(call.request, match, destination)
                return [
                    branch._replace(request=routed_request) for branch in _route_branches(chain, route, "", findings)
                ]
        return []
    branches: list[Branch] = []
    refused = []
    aborted = Findings()
    for number, (route, match) in enumerate(zip(routes, route_matches, strict=True)):
        if any(covers(earlier_match, match) for earlier_match in route_matches[:number]):
            continue
        description = f"requests with {describe_match(match)}" if _has_conditions(match) else "others"
        if is_aborted(route.destination.fault, description, aborted):
            continue
        local = _local_response(route)
        if local is None:
            branches += _route_branches(chain, route, description, findings)
        elif local.direct_response is not None and local.direct_response.status >= 400:
            subject = description[0].upper() + description[1:] if _has_conditions(match) else "All other requests"
            refused.append(f"{subject} get {local.direct_response.status} from a route")
    for text in refused:
        findings.add(Level.PARTIAL if branches else Level.FAULT, "route-refuses", text)
    findings.merge(aborted, partly=bool(branches))
    return branches


def tcp_branches(chain: CompiledDiscoveryChain) -> list[Branch]:
    """Return the branches of the TCP routes that are for all callers."""
    branches: list[Branch] = []
    for route in (route for route in chain.tcp_routes or () if route.definition.callers is None):
        names = " or ".join(route.definition.server_names or ())
        description = f"connections for {names}" if names else "others" * bool(branches)
        branches += _split_branches(chain, route.splits or (), description)
        if not names:
            return branches
    return branches + branches_below(chain, chain.start_node, "others" * bool(branches))


def _split_branches(chain: CompiledDiscoveryChain, splits: Iterable[DiscoverySplit], description: str) -> list[Branch]:
    branches = []
    for split in splits:
        if split.weight > 0:
            share = f"{split.weight:g} % of " + (description or "the calls")
            branches += branches_below(chain, split.next_node, share if split.weight < 100 else description)
    return branches


def is_aborted(fault: HTTPFault | None, description: str, findings: Findings) -> bool:
    """Report the status that a route's fault responds with; returns whether all of its requests get that."""
    if fault is None or not (fault.status or fault.grpc_status) or not fault.status_percent:
        return False
    is_total = fault.status_percent >= 100
    share = description if is_total else f"{fault.status_percent:g} % of the {description}"
    text = f"The Fault of a route answers {share} with {fault.status or f'the gRPC status {fault.grpc_status}'}"
    findings.add(Level.FAULT if is_total else Level.PARTIAL, "route-fault", text)
    return is_total


def _local_response(route: DiscoveryRoute) -> ServiceRouteDestination | None:
    """Return the destination of a route if the caller's own proxy responds; None where it leads to a service."""
    destination = route.destination
    return destination if destination.responds_directly else None


def _ends_at_proxy(route: DiscoveryRoute, findings: Findings) -> bool:
    """Return whether the caller's proxy itself responds to requests of a route, and report that."""
    destination = _local_response(route)
    if destination is None:
        return False
    response = destination.direct_response
    if response is None:
        findings.note("route-answers", "The caller's proxy responds with a redirect")
    elif response.status < 400:
        findings.note("route-answers", f"The caller's proxy responds with {response.status}")
    else:
        findings.fault("route-refuses", f"The matching route responds with {response.status}")
    return True


def _has_conditions(match: RequestMatch) -> bool:
    return match != RequestMatch(path_prefix="/")


def _route_branches(
    chain: CompiledDiscoveryChain, route: DiscoveryRoute, description: str, findings: Findings
) -> list[Branch]:
    """Return the branches below a route, with its own number of retries, and report its timeouts."""
    destination = route.destination
    policy = retry_policy(destination)
    retries = RETRIES if policy is None else policy.attempts
    timeout = report_route_timeouts(chain, route.next_node, destination, description, findings)
    return [
        branch._replace(retries=retries, timeout=timeout)
        for branch in branches_below(chain, route.next_node, description)
    ]


def branches_below(chain: CompiledDiscoveryChain, key: str, description: str) -> list[Branch]:
    """Return the branches below a splitter or resolver."""
    nodes, targets = chain.nodes or {}, chain.targets or {}
    node = nodes[key]
    if node.type == "splitter":
        return _split_branches(chain, node.splits or (), description)
    resolver = node.resolver or DiscoveryResolver()
    failover = resolver.failover or DiscoveryFailover()
    policy = failover.policy
    regions = tuple(policy.regions or ()) if policy is not None and policy.mode == BY_LOCALITY else None
    return [
        Branch(
            description,
            tuple(targets[target_id] for target_id in (resolver.target, *(failover.targets or ()))),
            regions,
            protocol=chain.protocol,
        )
    ]


def check_protocol(
    call: Call,
    chain: CompiledDiscoveryChain,
    path: CallPath,
    default_chain: CompiledDiscoveryChain | Unknown,
    findings: Findings,
) -> None:
    """Report the effects of the protocol. `default_chain` is the chain without the caller's overrides."""
    if chain.protocol not in ("tcp", UDP, *L7_PROTOCOLS):
        text = f'The protocol of {call.destination}, "{chain.protocol}", is unknown, so it is treated as tcp'
        findings.warn("protocol-unknown", text)
    if isinstance(default_chain, Unknown) or default_chain.protocol == chain.protocol:
        return
    if not path.carries_bytes:
        text = (
            f"The caller's upstream uses {path.protocol}, but the protocol of {call.destination} is "
            f"{default_chain.protocol}"
        )
        findings.warn("protocol-overridden", text)
    elif any(node.type != "resolver" for node in (default_chain.nodes or {}).values()):
        text = f"The caller's proxy supports only TCP, so the routes and splits of {call.destination} have no effect"
        findings.warn("routing-needs-envoy", text)
