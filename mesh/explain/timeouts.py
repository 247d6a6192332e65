"""Names the timeouts that end a request, since no test can tell how long the service will take."""

from mesh.chains import L7_PROTOCOLS
from mesh.explain.findings import Findings
from mesh.snapshot.calls.limits import UNLIMITED
from mesh.snapshot.draft import replaces_other_mesh
from mesh.snapshot.traffic import DEFAULT_TIMEOUT, route_timeout
from model.go.durations import SECOND, format_duration
from model.structs.catalog import NodeService
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.routing import ServiceRouteDestination


def report_route_timeouts(
    chain: CompiledDiscoveryChain, key: str, destination: ServiceRouteDestination, which: str, findings: Findings
) -> float | None:
    """Report the timeouts of a route to a node of a chain; returns that for a request, as `route_timeout` does."""
    if chain.protocol not in L7_PROTOCOLS:
        return None
    timeout = route_timeout(destination, chain.nodes or {}, key)
    report_timeout(
        timeout, which, "RequestTimeout of the " + ("route" if destination.request_timeout else "resolver"), findings
    )
    if destination.per_try_timeout > 0:
        duration = format_duration(destination.per_try_timeout)
        findings.note("timeout", f"Each attempt of {_subject(which)} ends after {duration}: PerTryTimeout of the route")
    return timeout


def report_timeout(timeout: float | None, which: str, setting: str, findings: Findings) -> None:
    """Report a timeout for some requests, if there is one; `which` describes them, "" for all."""
    if timeout and timeout < UNLIMITED:
        subject = _subject(which)
        duration = format_duration(round(timeout * SECOND))
        findings.note("timeout", f"{subject[0].upper()}{subject[1:]} get 504 after {duration}: {setting}")


def default_timeout(proxy: NodeService | None) -> float:
    """Return the seconds for which a proxy waits at a port that declares no protocol; 0 for no limit."""
    return 0 if proxy is not None and replaces_other_mesh(proxy) else DEFAULT_TIMEOUT


def report_inbound_timeout(
    service: str, own: float | None, of_route: float | None, caller_default: float | None, findings: Findings
) -> None:
    """Report the timeout that the called sidecars have set, and the default of one end if the other would wait longer.

    `own` and `of_route` are None for Envoy's default, `caller_default` if the caller's proxy is unknown.
    """
    of_caller = caller_default if of_route is None else of_route
    if own is not None:
        report_timeout(own, "", f"LocalRequestTimeoutMs of {service}", findings)
        if of_route is None and not 0 < own <= DEFAULT_TIMEOUT:
            report_timeout(caller_default, "", "the default of the caller's proxy", findings)
    elif of_caller is not None and not 0 < of_caller <= DEFAULT_TIMEOUT:
        report_timeout(DEFAULT_TIMEOUT, "", f"the default of LocalRequestTimeoutMs of {service}", findings)


def _subject(which: str) -> str:
    return {"": "requests", "others": "other requests"}.get(which, which)
