"""Checks the state of a proxy itself."""

import re
from collections.abc import Sequence

from mesh.explain.facts import Call, ProxyReport, ProxyState, Unknown
from mesh.explain.findings import Findings, Level
from mesh.extensions.plugins import LACKS_CODE, MAY_REFUSE, MODULE_PROBLEM, REFUSES, REFUSES_ALL, SKIPPED
from mesh.naming import OUTBOUND_LISTENER, PUBLIC_LISTENER
from mesh.proxy_code import NOT_SERVED
from mesh.snapshot.unapplied_extensions import DENIED
from model.errors import AccessDenied, classify
from model.kinds import CONNECT_PROXY
from model.namespaces import Stored, stored
from model.structs.catalog import NodeService
from model.structs.proxy_status import SyncState

_PROXY_CONTEXT = "the proxy's configuration"
"""The prefix of problems that affect all calls; see `mesh.snapshot.draft.Draft`."""
_PLUGIN_FAILURES = (SKIPPED, MAY_REFUSE, REFUSES_ALL, *REFUSES.values())
_DENIED_NAMESPACE = re.compile(r'lacks permission .* in namespace "([^"]+)"')


def find_report(
    proxy_id: str, node: str, reports: Sequence[ProxyReport] | Unknown, call: Call, findings: Findings
) -> ProxyReport | None:
    """Return the report on a proxy; if there is none, add a finding that its state is hidden."""
    if isinstance(reports, Unknown) and reports.why == "rights":
        text = f"This token may not see the state of the proxy {proxy_id}: {reports.reason}"
        findings.hidden("not-visible", text)
        return None
    if not isinstance(reports, Unknown) and (report := choose_report(proxy_id, node, reports)) is not None:
        return report
    text = f"The agent of {node} does not report whether the proxy {proxy_id} is running and reaches its service"
    findings.hidden("proxy-unseen", text, **call.placeholders())
    return None


def choose_report(proxy_id: str, node: str, reports: Sequence[ProxyReport]) -> ProxyReport | None:
    """Return the report on a proxy that counts: a Pod's proxy may have been at several servers."""
    own = [report for report in reports if (report.node, report.id) == (node, proxy_id)]
    return max(own, key=lambda report: (report.state.running, bool(report.state.sync_state)), default=None)


def check_proxy(
    registration: NodeService, state: ProxyState, service: str, now: float, findings: Findings, is_inbound: bool = True
) -> None:
    """Report the problems of a proxy. `service` is the one whose calls are explained.

    `is_inbound` says whether they pass the proxy's rules and inbound ports, which those of its own service do not.
    """
    proxy_id, service_id = registration.id, registration.proxy.destination_service_id or registration.id
    check_sync(f"The proxy {proxy_id}", state, findings, Level.FAULT if is_inbound else Level.WARNING)
    if state.is_refused:
        return
    if not state.running:
        text = f"The proxy {proxy_id} is not connected to the agent{describe_reason(state)}"
        findings.fault("proxy-not-running", text, ID=service_id, NAMESPACE=registration.namespace)
        return
    if not state.complete:
        findings.fault(
            "proxy-unconfigured", f"The agent has not finished composing the configuration of the proxy {proxy_id}"
        )
        return
    if state.is_stalled:
        findings.fault("proxy-stalled", f"The proxy {proxy_id} accepts connections, but completes no TLS handshake")
    if state.valid_before and state.valid_before <= now:
        findings.fault("certificate-expired", f"The certificate of the proxy {proxy_id} has expired")
    failures = [problem for problem in state.problems or () if problem.startswith(_PLUGIN_FAILURES)]
    direction = "inbound" if is_inbound and registration.kind == CONNECT_PROXY else "outbound"
    for failure in failures:
        kind = "code-not-allowed" if failure.endswith(LACKS_CODE) else "plugin-failed"
        findings.add(_rate_plugin_failure(failure, direction), kind, f"At the proxy {proxy_id}, {failure}")
    for kind, reason in (state.refused or {}).items():
        if failures and kind.endswith("TypedExtensionConfig"):
            continue
        text = f"Envoy of {proxy_id} rejects a {kind.rpartition('.')[2]}: {' '.join(reason.split())}"
        if kind.endswith("Listener") and state.has_earlier_listeners and state.may_lack_additions:
            findings.hidden("envoy-refuses", f"{text}; the upstreams and rights that were added since may be missing")
        elif kind.endswith("Listener") and state.has_earlier_listeners:
            findings.warn("envoy-refuses", f"{text}; it goes on with the earlier one")
        elif service in reason or (is_inbound and PUBLIC_LISTENER in reason):
            findings.fault("envoy-refuses", text)
        elif kind.endswith("Listener") and (registration.kind != CONNECT_PROXY or OUTBOUND_LISTENER in reason):
            findings.hidden("envoy-refuses", text)  # Its name does not tell which services it leads to.
        else:
            findings.warn("envoy-refuses", text)
    is_explained = failures or state.refused or state.closed_ports or NOT_SERVED.startswith(state.sync_reason)
    if state.sync_state == SyncState.REJECTING and not is_explained:  # As at the proxy of a node.
        findings.warn("envoy-refuses", f"The proxy {proxy_id} lacks a change{describe_reason(state)}")
    for problem in state.problems or ():
        if problem in failures or (failures and problem.startswith(MODULE_PROBLEM)):
            continue
        if problem.startswith("extension ") and problem.endswith(DENIED):
            text = f"At the proxy {proxy_id}, {problem}"
            if is_inbound and " to port " in problem:
                findings.add(_rate_closed_port(registration, state), "proxy-problem", text)
            elif not is_inbound and problem.endswith(f" the upstream {service} {DENIED}"):
                findings.fault("proxy-problem", text)
            continue
        if not (
            service in problem or PUBLIC_LISTENER in problem or problem.startswith((_PROXY_CONTEXT, MODULE_PROBLEM))
        ):
            continue  # It is about another upstream.
        text = f"The proxy {proxy_id} has an incomplete configuration: {problem}"
        if service in problem and isinstance(classify(problem), AccessDenied):
            findings.fault(_classify_denial(problem, registration.namespace), text, NAMESPACE=registration.namespace)
        elif NOT_SERVED.startswith(problem):
            findings.fault("code-not-allowed", text)
        elif "refuses all requests" in problem:
            findings.fault("proxy-problem", text)
        else:
            findings.warn("proxy-problem", text)


def _rate_closed_port(registration: NodeService, state: ProxyState) -> Level:
    """Return what it means for a call that an extension closes a port: a fault if no port of the service is open."""
    proxy = registration.proxy
    ports = {proxy.local_service_port, *(item.port for item in proxy.local_service_ports or ())}
    is_open = any(not any(text.endswith(f" {port} {DENIED}") for text in state.problems or ()) for port in ports)
    return Level.WARNING if is_open else Level.FAULT


def _rate_plugin_failure(failure: str, direction: str) -> Level:
    """Return what a plugin that does not run means for the calls of one direction."""
    if failure.startswith((REFUSES_ALL, REFUSES[direction])):
        return Level.FAULT
    return Level.HIDDEN if failure.startswith(MAY_REFUSE) else Level.WARNING


def check_sync(subject: str, state: ProxyState, findings: Findings, level: Level = Level.FAULT) -> None:
    """Report that a proxy or a gRPC program does not enforce today's rules."""
    if state.closed_ports:
        ports = ", ".join(map(str, state.closed_ports))
        text = f"{subject} has closed port {ports}: its old rules admit a denied call"
        findings.add(level, "proxy-closed", f"{text} ({state.sync_reason})" if state.sync_reason else text)
    if state.admits_denied:
        findings.add(level, "proxy-outdated", f"{subject} has earlier rules, which admit a call that is now denied")
    if state.is_refused:
        findings.warn("proxy-refused", f"{subject} keeps its last configuration{describe_reason(state)}")
    if state.running and state.sync_state == SyncState.BEHIND:
        findings.warn("proxy-outdated", f"{subject} is behind{describe_reason(state)}")


def describe_reason(state: ProxyState) -> str:
    """Return why a proxy is not up to date, for the end of a sentence."""
    return f": {state.sync_reason}" if state.sync_reason else ""


def _classify_denial(problem: str, home: Stored) -> str:
    """Return the kind of finding for a permission that a proxy of the namespace `home` lacks."""
    denied = _DENIED_NAMESPACE.search(problem)
    if denied is None or stored(denied[1]) == home:
        return "proxy-lacks-rights"
    # A service identity reads only its own namespace, and only policies of `default` can name others.
    return "proxy-lacks-default-policy" if home else "proxy-lacks-namespace-rule"
