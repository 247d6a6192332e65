"""The findings of an explanation: each has a kind, a sentence with the relevant names, and advice."""

import enum
import re
import shlex
from typing import Any, NamedTuple


class Level(enum.StrEnum):
    """The effect of a finding on the call."""

    FAULT = "fault"
    """The call fails."""
    PARTIAL = "partial"
    """Some of the calls fail."""
    HIDDEN = "hidden"
    """Something decisive cannot be seen from here, or not with this token."""
    WARNING = "warning"
    """The call works, but probably not as intended."""
    NOTE = "note"
    """Information about the call's path."""


ADVICE = {
    # The caller
    "namespace-unknown": "Check the name, or create it: lictor namespace create -name=NAMESPACE",
    "source-unknown": "Register the service, or check the name.",
    "source-is-proxy": "Use the name of the service behind the proxy.",
    "source-node-failed": "Check whether the machine and its agent are running: lictor members.",
    "source-without-sidecar": "Register one (connect { sidecar_service {} }) and run lictor connect envoy or proxy.",
    "source-proxy-failing": "Start the proxy: lictor connect envoy -sidecar-for=ID or lictor connect proxy.",
    "upstream-missing": "Add it to proxy.upstreams of the caller's sidecar, or use a transparent proxy.",
    "upstream-without-port": "Give it a local_bind_port.",
    "upstream-twice": "Remove one of them.",
    "port-taken": "Give each upstream its own port.",
    "port-unknown": "Correct the upstream's destination_port, or register the service with a port of that name.",
    "udp-not-sent": "Give the caller an Envoy, and an upstream with a local_bind_port.",
    "around-the-mesh": "Call SERVICE.virtual.consul, or make the proxies of the called service transparent.",
    "no-route": "Check that the caller's token is valid and may read the service, or declare an upstream with a port.",
    "no-virtual-address": "Register the service again with a sidecar, or declare an upstream with a port.",
    "gateway-does-not-serve": "Add the service to the gateway's configuration entry.",
    "no-gateway-route": "Write a route for it, and check in its Status that it is bound to a listener.",
    "gateway-calls-directly": "Send a request through the gateway.",
    "client-certificate-required": "",
    "plain-call": "",
    # Proxies
    "proxy-not-running": (
        "Start it: lictor connect envoy -sidecar-for=ID or lictor connect proxy. "
        "If it is running, check its token and its network: it gets no changes."
    ),
    "proxy-closed": "`lictor connect status` says why it cannot be updated. The port opens again once it is.",
    "proxy-outdated": "`lictor connect status` says why it cannot be updated.",
    "proxy-refused": "Unless it gets another token by itself, restart it with a valid one.",
    "proxy-stalled": "Check whether its process is stopped or overloaded, or restart it.",
    "proxy-unconfigured": "Check the agent's log; new proxies need a server for their configuration.",
    "proxy-lacks-rights": (
        "Register the service with a token that has a service identity, or for an API gateway the templated policy "
        "builtin/api-gateway."
    ),
    "proxy-lacks-default-policy": (
        "Let the tokens of its namespace read it, with a policy of default: "
        "lictor namespace update -name=NAMESPACE -default-policy-name=POLICY"
    ),
    "proxy-lacks-namespace-rule": "Register the service with a token whose policy reads it in a namespace block.",
    "proxy-problem": "Correct this setting.",
    "code-not-allowed": (
        "Correct or remove the plugin or extension; on Kubernetes, the status of its document names the cause. "
        "Gateways and shared Envoys run only code from istio-system, or code that was written with mesh:write; "
        "a Pod gets a sidecar of its own with the annotation lictor.io/proxy: pod."
    ),
    "plugin-failed": (
        "Supply or correct its module or its configuration, or remove the plugin. lictor tries files and failed "
        "downloads again by itself; a module that it has downloaded is replaced only by one at another URL."
    ),
    "envoy-refuses": "Correct the entry or escape hatch behind it; until then, it may refuse allowed calls.",
    "certificate-expired": "Find out why it was not renewed: check the agent's log and the machine's clock.",
    # gRPC programs
    "grpc-not-running": (
        "Start it: lictor connect grpc -for=ID -- PROGRAM. "
        "If it is running, check its token and its network: it gets no changes."
    ),
    "grpc-no-server": "Use gRPC's xDS server, with xDS credentials, at the registered address and port.",
    "grpc-needs-protocol": "Set protocol = grpc in the service-defaults of the called service.",
    "grpc-closed": "Remove that setting, or give the service an Envoy.",
    "grpc-lacks-rights": "Run lictor connect grpc with a token that also reads the called service and its nodes.",
    "grpc-not-native": "Register it with a port and -grpc-native, or add connect { native = true } to its file.",
    "grpc-problem": "",
    # Where calls lead
    "redirect-loop": "Remove one of the redirects from the service-resolver entries.",
    "splitter-loop": "Remove one of the splitters in the loop.",
    "protocol-mismatch": "Set the same protocol in service-defaults for all services that this name leads to.",
    "protocol-without-routing": "Set protocol = http, http2 or grpc in service-defaults.",
    "subset-undefined": "Define the subset in the service-resolver.",
    "chain-broken": "Correct this configuration entry.",
    "protocol-unknown": "Use tcp, udp, http, http2 or grpc; anything else is treated as tcp.",
    "protocol-overridden": "Remove the protocol from the upstream's settings or from service-defaults.",
    "routing-needs-envoy": "Use Envoy as the caller's proxy: lictor connect envoy.",
    "route-never-matches": "Move it before the route that matches its requests.",
    "redirected": "",
    "route-taken": "",
    "timeout": "",
    "route-answers": "",
    "route-fault": "Remove the Fault from that route, or from its document.",
    "own-router": "",
    "other-callers": "",
    "other-ports": "",
    "route-refuses": "Change that route, or add one for this request before it.",
    "failover-in-use": "Fix the first target; calls return to it automatically.",
    "failover-dead": "Fix one of the targets.",
    "tls-versions": "Allow a common version in tls.outgoing and tls.incoming of the mesh entry.",
    "outside-egress": "Add it to the egress hosts of the caller's Sidecar, or to the Egress of its workload-policy.",
    # Hosts outside the catalog
    "external-host": "",
    "host-behind-gateway": "",
    "host-unknown": "Write a ServiceEntry for it, or check the name.",
    "host-not-visible": "Check exportTo of its ServiceEntry, and the egress hosts of the caller's Sidecar.",
    "host-tls-unsupported": "The status of its DestinationRule or BackendTLSPolicy names the field.",
    "host-without-tls": "Copy all documents about the host to the caller's namespace, or move them to istio-system.",
    "host-unseen": "Try it where the caller runs: curl -v ADDRESS",
    # The called instances
    "destination-unknown": "Register the service, or check the name.",
    "destination-is-proxy": "Use the name of the service behind the proxy.",
    "destination-without-sidecar": "Register one (connect { sidecar_service {} }) and run its proxy.",
    "sidecar-without-port": "Register the service with its port, or set proxy.local_service_port.",
    "check-failing": "Fix the service; it gets traffic again when the check passes.",
    "proxy-failing": "Start the proxy: lictor connect envoy -sidecar-for=ID or lictor connect proxy.",
    "node-failed": "Check whether the machine and its agent are running: lictor members.",
    "agent-stopped": "Start the agent again; lictor members shows whether it is back.",
    "node-maintenance": "End maintenance on that machine: lictor maint -disable.",
    "service-maintenance": "End maintenance: lictor maint -disable -service=ID.",
    "weight-zero": "Give the service a weight above 0.",
    "subset-empty": "Correct the subset's filter, or register instances that match it.",
    "subset-filter-wrong": "Correct the subset's filter in the service-resolver.",
    "subset-only-passing": "Fix the cause of the warnings, or remove OnlyPassing from the subset.",
    "datacenter-unreachable": "Check the servers of that datacenter: lictor members -wan.",
    "no-mesh-gateway": "Start one: lictor connect envoy -gateway=mesh -register.",
    "gateway-cannot-relay": 'Register and run the gateway with a token that has mesh = "write".',
    "peer-unreachable": "Check the state of the peering: lictor peering read -name=PEER",
    "peer-unknown": "Connect the clusters: lictor peering generate-token there, then lictor peering establish here.",
    "not-exported": "Export it: lictor services export -name=DST -consumer-peers=PEER",
    "peer-exports-nothing": "Add the service to the exported-services entry of the peer.",
    "peer-denies": "Allow it in the peer's cluster, with an intention that names the service and its Peer.",
    "peer-without-namespaces": "Enable namespaces in the peer's cluster, or call from the namespace default.",
    "peer-decides": "Run it in that cluster: lictor explain -source-peer=PEER SRC DST",
    "no-gossip": "",
    "host-closed": "Servers relay no calls: open or forward that port, and register an address that callers reach.",
    "port-unreachable": "Check for a firewall between the hosts, the sidecar's address, and whether it was drained.",
    "address-unusable": "Register it with an IP address or host name, and a port from 1 to 65535.",
    "service-not-listening": "Start the service, or correct its port.",
    "protocol-wrong": "Correct protocol in service-defaults, or the port of the service.",
    "udp-not-received": "Set protocol = udp in service-defaults, and give it an Envoy and an agent of 0.5 or later.",
    "fault-injected": "Remove lictor/fault from the EnvoyExtensions of SERVICE, or the fault from its document.",
    "instances-left-out": "",
    "redelivered": "",
    "mostly-redelivered": "Give the service a check, which removes dead instances from rotation.",
    "near-first": "",
    "sleeping": "",
    "place-unknown": "Set locality { region = …, zone = … } in the configuration of the caller's agent.",
    # Access
    "intention-denies": "Allow it: lictor intention create -replace SRC DST",
    "peer-source-denied": "Allow it: add SRC with Peer = PEER to the Sources of service-intentions of DST.",
    "default-denies": "Allow it: lictor intention create SRC DST",
    "jwt-issuer-missing": "Set Issuer in that jwt-provider.",
    "denial-comes-first": "To allow it, name both: lictor intention create SRC DST",
    "denial-too-narrow": "To deny callers from all namespaces: lictor intention create -deny '*/*' DST",
    "permission-denies": "Change that permission, or add one that allows the request before it.",
    "no-permission-matches": "Add a permission that allows the request.",
    "permissions-decide": "Describe a request with -path, -method and -header.",
    "permissions-need-envoy": "Use Envoy as the destination's proxy: lictor connect envoy.",
    "permissions-need-http": "Set protocol = http in the destination's service-defaults.",
    "policy-denies": "Change that workload-policy, or the document that it comes from.",
    "no-policy-allows": "Add a rule for the caller to one of them, or to the document that it comes from.",
    "policies-decide": "Describe a request with -path, -method and -header; only the proxy sees addresses and claims.",
    "intention-overrides": "Remove that denial: no policy overrides it.",
    "locked-out": "Undo that: lictor intention delete -unlock SRC DST",
    "token-required": "Send a token from the provider: Authorization: Bearer …",
    "token-judged-by-proxy": "",
    "account-unknown": "",
    "jwt-provider-missing": "Create the jwt-provider entry.",
    "allowed": "",
    "main-service-decides": "",
    # Real calls
    "recent-calls": "",
    "no-recent-calls": "",
    "recent-failures": "Follow them: lictor stat -watch DST",
    # What cannot be seen
    "not-visible": "Use a token that may read it.",
    "proxy-unseen": "On that host, run: lictor explain SRC DST",
    "service-unseen": "Try it where that proxy runs: curl -v ADDRESS",
    "udp-port-unseen": "Look for ADDRESS on that service's host: ss -lun",
    "service-silent": "Check whether the service is busy, or try it on its host: curl -v ADDRESS",
    "extension-decides": "Send a request, or check what that extension logs.",
    "instances-unseen": "Check the others on their hosts: lictor explain SRC DST",
    "servers-unavailable": "Try again when there is a leader: lictor operator raft list-peers",
    "default-unknown": "Check acl.default_policy of the servers.",
}
"""Every kind of finding, with its advice. Words in capitals are placeholders for the finding's names."""
VISIBLE_ELSEWHERE_KINDS = frozenset(
    (
        "host-unseen",
        "peer-decides",
        "proxy-unseen",
        "service-unseen",
        "udp-port-unseen",
        "service-silent",
        "instances-unseen",
    )
)
"""Kinds of findings about what can only be seen elsewhere."""
_PLACEHOLDER = re.compile(r"\b(?:ADDRESS|DST|ID|NAMESPACE|PEER|SERVICE|SRC)\b")


class Finding(NamedTuple):
    """One finding: its `kind` (of `ADVICE`) is for programs, its `text` for users.

    `advice` is "" where nothing needs to be done.
    """

    level: Level
    kind: str
    text: str
    advice: str = ""


class Findings(list[Finding]):
    """A list of findings without duplicates."""

    def add(self, level: Level, kind: str, text: str, **names: str) -> None:
        """Add a finding; `names` are for the placeholders of its advice, and `NAMESPACE` is that of `ID`."""
        values = {key: shlex.quote(name) for key, name in names.items()}
        if "ID" in names and names.get("NAMESPACE"):
            values["ID"] += f" -namespace={values['NAMESPACE']}"
        advice = _PLACEHOLDER.sub(lambda match: values.get(match[0], match[0]), ADVICE[kind])
        self._append_once(Finding(level, kind, text, advice))

    def _append_once(self, finding: Finding) -> None:
        if finding not in self:
            self.append(finding)

    def fault(self, kind: str, text: str, **names: str) -> None:
        """Add a finding that makes the call fail."""
        self.add(Level.FAULT, kind, text, **names)

    def hidden(self, kind: str, text: str, **names: str) -> None:
        """Add a finding about something decisive that cannot be seen."""
        self.add(Level.HIDDEN, kind, text, **names)

    def warn(self, kind: str, text: str) -> None:
        """Add a finding about something that works, but probably not as intended."""
        self.add(Level.WARNING, kind, text)

    def note(self, kind: str, text: str) -> None:
        """Add information about the path of the call."""
        self.add(Level.NOTE, kind, text)

    @property
    def has_fault(self) -> bool:
        """Whether any finding is a fault."""
        return any(finding.level == Level.FAULT for finding in self)

    def merge(self, others: "Findings", partly: bool = False) -> None:
        """Merge other findings; `partly` where their faults only concern some of the calls."""
        for other in others:
            level = Level.PARTIAL if partly and other.level == Level.FAULT else other.level
            self._append_once(other._replace(level=level))


class Explanation(NamedTuple):
    """The result. `works` is "yes", "no", "partly", or "unknown" where something decisive is hidden."""

    source: str
    destination: str
    works: str
    findings: tuple[Finding, ...]

    def document(self) -> dict[str, Any]:
        """Return the explanation as JSON data."""
        return {
            "Source": self.source,
            "Destination": self.destination,
            "Works": self.works,
            "Findings": [
                {"Level": str(finding.level), "Kind": finding.kind, "Text": finding.text, "Advice": finding.advice}
                for finding in self.findings
            ],
        }
