"""A request for every route, with the response that a caller without permissions must get."""

from __future__ import annotations

from typing import Any, NamedTuple

import agent.http.server  # noqa: F401  (registers all routes)
from tests.support.veiled import NODE, OTHER

REFUSED = "is refused with 403"
NOTHING = "is told nothing that is hidden"
MISSING = "is told nothing that is hidden, as nothing is there even for who may see it"


class Open(NamedTuple):
    """Deliberately open to all callers."""

    why: str


class Case(NamedTuple):
    """A request below a route: what comes after its path, the body, and what is expected of the answer."""

    rest: str
    expected: str | Open
    body: Any = None
    unknown: str | Open = REFUSED
    """What is expected for a secret that no token has."""


PUBLIC_ROOTS = Open("the certificates of the authority are public; whoever verifies a service needs them")
DISCOVERY = Open("says which datacenters, or which servers, there are; Consul asks no right for it either")
VERSION = Open("is the same for every agent; Consul asks no right for it either")
JUDGES = Open("judges the text that it is given, and knows of nothing else")
FOLLOWED = Open("each read is judged by itself: test_following.py")
NO_PARTITIONS = Open("refused for all callers")
LOGIN = Open("who logs in has no token yet: the credential decides")

SERVICE = {"ID": "new", "Name": "new", "Port": 1}
ENTRY = {"Kind": "service-defaults", "Name": "veiled", "Protocol": "tcp"}
INTENTION = {"SourceName": "veiled-caller", "DestinationName": "veiled", "Action": "deny"}
VEILED_POLICY = {
    "apiVersion": "security.istio.io/v1",
    "kind": "AuthorizationPolicy",
    "metadata": {"name": "veiled"},
    "spec": {"selector": {"matchLabels": {"app": "veiled"}}},
}
DENY_ALL = [{"Name": "*", "Action": "deny"}]
NAMES = "?source=veiled-caller&destination=veiled"
QUERY = {"Name": "veiled-new", "Service": {"Service": "veiled"}}
TXN = [{"KV": {"Verb": "set", "Key": "veiled/key", "Value": "eA=="}}]
COORDINATE = {"Node": OTHER, "Coord": {"Vec": [0.1] * 8, "Error": 1.5, "Adjustment": 0.0, "Height": 0.00001}}
CERTIFICATE = {
    "Target": "veiled-local",
    "ClientCertURI": "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/veiled-caller",
}
SERVED = {"Node": OTHER, "Address": "10.0.0.9", "Service": {"Service": "veiled", "ID": "veiled-1", "Port": 9}}
NEW_CHECK = {"ID": "veiled-node-ttl", "Name": "new", "TTL": "1h"}
CHECK_OF_SERVICE = {"ID": "new", "Name": "new", "TTL": "1h", "ServiceID": "veiled-local"}
ACCESSES = [{"Resource": "key", "Access": "read", "Segment": "veiled"}]
AUTOPILOT = {"CleanupDeadServers": False}
CA = {"Provider": "consul", "Config": {"LeafCertTTL": "2h"}}

CASES: dict[tuple[str, str], list[Case]] = {
    ("GET", "/v1/acl/policies"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/policy"): [Case("", REFUSED, {"Name": "mine", "Rules": 'acl = "write"'})],
    ("GET", "/v1/acl/policy/"): [Case("{policy}", REFUSED)],
    ("PUT", "/v1/acl/policy/"): [Case("{policy}", REFUSED, {"Name": "veiled-policy", "Rules": 'acl = "write"'})],
    ("DELETE", "/v1/acl/policy/"): [Case("{policy}", REFUSED)],
    ("GET", "/v1/acl/policy/name/"): [Case("veiled-policy", REFUSED)],
    ("GET", "/v1/acl/templated-policies"): [Case("", REFUSED)],
    ("GET", "/v1/acl/templated-policy/name/"): [Case("builtin/dns", REFUSED)],
    ("POST", "/v1/acl/templated-policy/preview/"): [Case("builtin/dns", REFUSED, {})],
    ("GET", "/v1/acl/roles"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/role"): [Case("", REFUSED, {"Name": "mine"})],
    ("GET", "/v1/acl/role/"): [Case("{role}", REFUSED)],
    ("PUT", "/v1/acl/role/"): [Case("{role}", REFUSED, {"Name": "veiled-role"})],
    ("DELETE", "/v1/acl/role/"): [Case("{role}", REFUSED)],
    ("GET", "/v1/acl/role/name/"): [Case("veiled-role", REFUSED)],
    ("GET", "/v1/acl/tokens"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/token"): [Case("", REFUSED, {"Policies": [{"Name": "global-management"}]})],
    ("GET", "/v1/acl/token/self"): [Case("", Open("whoever has a secret may see its own token"))],
    ("GET", "/v1/acl/token/"): [Case("{accessor}", REFUSED), Case("{accessor}?expanded", REFUSED)],
    ("PUT", "/v1/acl/token/"): [
        Case("{accessor}", REFUSED, {"Policies": [{"Name": "global-management"}]}),
        Case("{accessor}/clone", REFUSED, {}),
    ],
    ("DELETE", "/v1/acl/token/"): [Case("{accessor}", REFUSED)],
    ("GET", "/v1/acl/login-hold/"): [Case("veiled-method", REFUSED)],
    ("PUT", "/v1/acl/login-hold/"): [Case("veiled-method", REFUSED, {})],
    ("GET", "/v1/acl/auth-methods"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/auth-method"): [Case("", REFUSED, {"Name": "mine", "Type": "jwt"})],
    ("GET", "/v1/acl/auth-method/"): [Case("veiled-method", REFUSED)],
    ("PUT", "/v1/acl/auth-method/"): [Case("veiled-method", REFUSED, {"Name": "veiled-method"})],
    ("DELETE", "/v1/acl/auth-method/"): [Case("veiled-method", REFUSED)],
    ("GET", "/v1/acl/binding-rules"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/binding-rule"): [
        Case("", REFUSED, {"AuthMethod": "veiled-method", "BindType": "service", "BindName": "x"})
    ],
    ("GET", "/v1/acl/binding-rule/"): [Case("{rule}", REFUSED)],
    ("PUT", "/v1/acl/binding-rule/"): [Case("{rule}", REFUSED, {"BindType": "service", "BindName": "x"})],
    ("DELETE", "/v1/acl/binding-rule/"): [Case("{rule}", REFUSED)],
    ("PUT", "/v1/cluster/invitation"): [Case("", REFUSED, {"Role": "server", "TTL": "1h"})],
    ("GET", "/v1/cluster/invitations"): [Case("", REFUSED)],
    ("DELETE", "/v1/cluster/invitation/"): [Case("00000000", REFUSED)],
    ("GET", "/v1/cluster/status"): [Case("", REFUSED)],
    ("PUT", "/v1/cluster/backup"): [Case("", REFUSED, {"Interval": "1h"})],
    ("DELETE", "/v1/cluster/backup/"): [Case("gone", REFUSED)],
    ("PUT", "/v1/cluster/promotion"): [Case("", REFUSED, {"Renew": True})],
    ("PUT", "/v1/cluster/removal/"): [Case("gone", REFUSED)],
    ("PUT", "/v1/cluster/sidecar-token/"): [Case("veiled", REFUSED)],
    ("PUT", "/v1/internal/ui/login-code"): [Case("", Open("a token's own secret is proof enough"))],
    ("POST", "/v1/internal/ui/login"): [Case("", REFUSED)],
    ("PUT", "/v1/acl/bootstrap"): [Case("", REFUSED)],
    ("GET", "/v1/acl/replication"): [
        Case("", Open("says how far a copy is; Consul asks no right"), unknown=Open("as for all"))
    ],
    ("POST", "/v1/acl/login"): [
        Case("", LOGIN, {"AuthMethod": "veiled-method", "BearerToken": "x"}, unknown=LOGIN),
        Case("", LOGIN, {"AuthMethod": "none", "BearerToken": "x"}, unknown=LOGIN),
    ],
    ("POST", "/v1/internal/ui/policy-check"): [Case("", REFUSED, {"Rules": 'acl = "write"'})],
    ("GET", "/v1/internal/ui/oidc-auth-methods"): [Case("", LOGIN, unknown=LOGIN)],
    ("POST", "/v1/acl/oidc/auth-url"): [
        Case("", LOGIN, {"AuthMethod": "veiled-method", "RedirectURI": "http://x/", "ClientNonce": "n"}, unknown=LOGIN)
    ],
    ("POST", "/v1/acl/oidc/callback"): [
        Case("", LOGIN, {"AuthMethod": "veiled-method", "State": "s", "Code": "c", "ClientNonce": "n"}, unknown=LOGIN)
    ],
    ("POST", "/v1/acl/logout"): [Case("", Open("removes the token that it is asked with, if a login made it"))],
    ("POST", "/v1/internal/acl/authorize"): [
        Case("", Open("says no of each access that the token does not have"), ACCESSES)
    ],
    ("GET", "/v1/agent/checks"): [Case("", NOTHING), Case("?filter=Name!=x", NOTHING)],
    ("PUT", "/v1/agent/check/register"): [Case("", REFUSED, NEW_CHECK), Case("", REFUSED, CHECK_OF_SERVICE)],
    ("PUT", "/v1/agent/check/deregister/"): [Case("veiled-ttl", REFUSED), Case("veiled-node-ttl", REFUSED)],
    ("PUT", "/v1/agent/check/pass/"): [Case("veiled-ttl", REFUSED)],
    ("PUT", "/v1/agent/check/warn/"): [Case("veiled-ttl", REFUSED), Case("veiled-node-ttl", REFUSED)],
    ("PUT", "/v1/agent/check/fail/"): [Case("veiled-ttl", REFUSED)],
    ("PUT", "/v1/agent/check/update/"): [Case("veiled-ttl", REFUSED, {"Status": "passing"})],
    ("GET", "/v1/agent/health/service/id/"): [
        Case("veiled-local", REFUSED),
        Case("veiled-local?format=text", REFUSED),
    ],
    ("GET", "/v1/agent/health/service/name/"): [
        Case("veiled-local", REFUSED),
        Case("veiled-local?format=text", REFUSED),
    ],
    ("GET", "/v1/agent/self"): [Case("", REFUSED)],
    ("GET", "/v1/agent/version"): [Case("", VERSION, unknown=VERSION)],
    ("GET", "/v1/agent/host"): [Case("", REFUSED)],
    ("GET", "/v1/agent/members"): [Case("", NOTHING), Case("?wan=1", MISSING)],
    ("PUT", "/v1/agent/join/"): [Case("127.0.0.1", REFUSED), Case("127.0.0.1?wan=1", REFUSED)],
    ("PUT", "/v1/agent/force-leave/"): [Case(NODE, REFUSED), Case(f"{NODE}?prune", REFUSED)],
    ("PUT", "/v1/agent/leave"): [Case("", REFUSED)],
    ("PUT", "/v1/agent/reload"): [Case("", REFUSED)],
    ("PUT", "/v1/agent/token/"): [
        Case(kind, REFUSED, {"Token": "x"}) for kind in ("default", "agent", "agent_recovery", "replication")
    ],
    ("GET", "/v1/agent/services"): [Case("", NOTHING), Case("?filter=Service!=x", NOTHING)],
    ("GET", "/v1/agent/service/"): [Case("veiled-local", REFUSED), Case("veiled-local?hash=x&wait=1s", REFUSED)],
    ("PUT", "/v1/agent/service/register"): [
        Case("", REFUSED, SERVICE),
        Case("?replace-existing-checks", REFUSED, {"ID": "veiled-local", "Name": "mine", "Port": 1}),
    ],
    ("PUT", "/v1/agent/service/deregister/"): [Case("veiled-local", REFUSED)],
    ("PUT", "/v1/agent/service/maintenance/"): [Case("veiled-local?enable=true", REFUSED)],
    ("PUT", "/v1/agent/maintenance"): [Case("?enable=true", REFUSED)],
    ("GET", "/v1/agent/metrics"): [Case("", REFUSED), Case("?format=prometheus", REFUSED)],
    ("GET", "/v1/agent/metrics/prometheus"): [Case("", REFUSED)],
    ("GET", "/v1/agent/metrics/envoys"): [Case("", REFUSED)],
    ("GET", "/v1/agent/metrics/targets"): [Case("", REFUSED)],
    ("GET", "/v1/agent/metrics/stream"): [Case("", REFUSED)],
    ("GET", "/v1/agent/connect/tap/"): [Case("veiled-local", REFUSED)],
    ("GET", "/v1/agent/monitor"): [Case("?loglevel=trace", REFUSED)],
    ("GET", "/v1/agent/connect/ca/roots"): [Case("", PUBLIC_ROOTS, unknown=PUBLIC_ROOTS)],
    ("GET", "/v1/agent/connect/ca/leaf/"): [Case("veiled-local", REFUSED), Case("never-seen", REFUSED)],
    ("POST", "/v1/agent/connect/authorize"): [Case("", REFUSED, CERTIFICATE)],
    ("GET", "/v1/agent/connect/proxy-state/"): [
        Case("veiled-sidecar", REFUSED),
        Case("veiled-sidecar?hash=x&wait=1s", REFUSED),
    ],
    ("POST", "/v1/agent/connect/proxy-state"): [Case("", REFUSED, {"Service": "veiled"})],
    ("GET", "/v1/agent/connect/proxy-status/"): [Case("veiled-sidecar", REFUSED)],
    ("PUT", "/v1/agent/connect/proxy-traffic/"): [Case("veiled-sidecar", REFUSED, [])],
    ("GET", "/v1/agent/connect/xds"): [Case("", REFUSED)],
    ("GET", "/v1/status/leader"): [Case("", DISCOVERY, unknown=DISCOVERY)],
    ("GET", "/v1/status/ready"): [Case("", DISCOVERY, unknown=DISCOVERY)],
    ("GET", "/v1/status/peers"): [Case("", DISCOVERY, unknown=DISCOVERY)],
    ("PUT", "/v1/catalog/register"): [
        Case("", REFUSED, {"Node": "new", "Address": "10.0.0.2"}),
        Case("", REFUSED, SERVED),
        Case("", REFUSED, {**SERVED, "SkipNodeUpdate": True}),
        Case("", REFUSED, {"Node": OTHER, "SkipNodeUpdate": True, "Check": {"CheckID": "veiled-check", "Name": "x"}}),
    ],
    ("PUT", "/v1/catalog/deregister"): [
        Case("", REFUSED, {"Node": OTHER}),
        Case("", REFUSED, {"Node": OTHER, "ServiceID": "veiled-1"}),
        Case("", REFUSED, {"Node": OTHER, "CheckID": "veiled-check"}),
    ],
    ("GET", "/v1/catalog/datacenters"): [Case("", DISCOVERY, unknown=DISCOVERY)],
    ("GET", "/v1/catalog/nodes"): [Case("", NOTHING), Case("?filter=Node!=x", NOTHING), Case("?near=_agent", NOTHING)],
    ("GET", "/v1/catalog/services"): [Case("", NOTHING), Case("?filter=ServiceName!=x", NOTHING)],
    ("GET", "/v1/catalog/service/"): [Case("veiled", NOTHING), Case("veiled?merge-central-config", NOTHING)],
    ("GET", "/v1/catalog/connect/"): [Case("veiled", NOTHING)],
    ("GET", "/v1/catalog/node/"): [Case(OTHER, NOTHING), Case(NODE, NOTHING)],
    ("GET", "/v1/catalog/node-services/"): [Case(OTHER, NOTHING), Case(NODE, NOTHING)],
    ("GET", "/v1/catalog/gateway-services/"): [Case("veiled-gateway", REFUSED)],
    ("GET", "/v1/health/node/"): [Case(OTHER, NOTHING), Case(NODE, NOTHING)],
    ("GET", "/v1/health/checks/"): [Case("veiled", NOTHING)],
    ("GET", "/v1/health/state/"): [Case("any", NOTHING), Case("passing", NOTHING)],
    ("GET", "/v1/health/service/"): [Case("veiled", NOTHING), Case("veiled?passing", NOTHING)],
    ("GET", "/v1/health/connect/"): [Case("veiled", NOTHING)],
    ("GET", "/v1/health/ingress/"): [Case("veiled", NOTHING)],
    ("PUT", "/v1/config"): [
        Case("", REFUSED, ENTRY),
        Case("", REFUSED, {"Kind": "proxy-defaults", "Name": "global"}),
        Case("", REFUSED, {"Kind": "mesh"}),
        Case("", REFUSED, {"Kind": "service-intentions", "Name": "veiled", "Sources": DENY_ALL}),
    ],
    ("GET", "/v1/config/"): [
        Case("", NOTHING),
        Case("service-defaults", NOTHING),
        Case("service-defaults/veiled", REFUSED),
        Case("service-intentions", NOTHING),
        Case("service-intentions/veiled", REFUSED),
        Case("ingress-gateway/veiled-gateway", REFUSED),
    ],
    ("DELETE", "/v1/config/"): [
        Case("service-defaults/veiled", REFUSED),
        Case("service-intentions/veiled", REFUSED),
        Case("ingress-gateway/veiled-gateway", REFUSED),
    ],
    ("GET", "/v1/connect/ca/roots"): [Case("", PUBLIC_ROOTS, unknown=PUBLIC_ROOTS)],
    ("GET", "/v1/connect/ca/bundle"): [Case("", PUBLIC_ROOTS, unknown=PUBLIC_ROOTS)],
    ("GET", "/v1/connect/oidc/keys"): [Case("", PUBLIC_ROOTS, unknown=PUBLIC_ROOTS)],
    ("GET", "/v1/connect/oidc/.well-known/openid-configuration"): [Case("", PUBLIC_ROOTS, unknown=PUBLIC_ROOTS)],
    ("GET", "/v1/connect/ca/trust-domains"): [Case("", REFUSED)],
    ("GET", "/v1/connect/ca/export"): [Case("", REFUSED)],
    ("GET", "/v1/connect/ca/revocation"): [Case("", REFUSED)],
    ("PUT", "/v1/connect/ca/revocation"): [Case("", REFUSED)],
    ("PUT", "/v1/connect/ca/rotate"): [Case("", REFUSED)],
    ("PUT", "/v1/connect/ca/rotate-jwt-key"): [Case("", REFUSED)],
    ("GET", "/v1/connect/ca/configuration"): [Case("", REFUSED)],
    ("PUT", "/v1/connect/ca/configuration"): [Case("", REFUSED, CA)],
    ("GET", "/v1/connect/intentions"): [Case("", NOTHING)],
    ("POST", "/v1/connect/intentions"): [Case("", REFUSED, {**INTENTION, "SourceName": "other"})],
    ("GET", "/v1/connect/intentions/"): [Case("{intention}", REFUSED)],
    ("GET", "/v1/internal/manual-entry/"): [Case("service-intentions/veiled", REFUSED)],
    ("GET", "/v1/config-documents"): [Case("", NOTHING)],
    ("PUT", "/v1/config-documents"): [
        Case("", REFUSED, {"Documents": [{"Document": VEILED_POLICY}]}),
        Case("", REFUSED, {"Documents": [{"Document": VEILED_POLICY}], "DryRun": True}),
    ],
    ("PUT", "/v1/connect/intentions/"): [Case("{intention}", REFUSED, INTENTION)],
    ("DELETE", "/v1/connect/intentions/"): [Case("{intention}", REFUSED)],
    ("GET", "/v1/connect/intentions/exact"): [Case(NAMES, REFUSED)],
    ("PUT", "/v1/connect/intentions/exact"): [Case(NAMES, REFUSED, {"Action": "deny"})],
    ("DELETE", "/v1/connect/intentions/exact"): [Case(NAMES, REFUSED)],
    ("GET", "/v1/connect/intentions/match"): [Case("?by=destination&name=veiled", REFUSED)],
    ("GET", "/v1/connect/proxies"): [Case("", NOTHING), Case("?confirm", REFUSED)],
    ("GET", "/v1/connect/policies"): [Case("?destination=veiled", REFUSED)],
    ("GET", "/v1/connect/intentions/check"): [Case(NAMES, REFUSED)],
    ("GET", "/v1/discovery-chain/"): [Case("veiled", REFUSED)],
    ("POST", "/v1/discovery-chain/"): [Case("veiled", REFUSED, {})],
    ("PUT", "/v1/event/fire/"): [Case("veiled-event", REFUSED, b"x"), Case("_rexec", REFUSED, b"{}")],
    ("GET", "/v1/event/list"): [Case("", NOTHING), Case("?name=veiled-event", NOTHING)],
    ("GET", "/v1/internal/ui/check"): [Case("", REFUSED)],
    ("POST", "/v1/traffic/dry-run"): [Case("", REFUSED, {"Default": "deny"})],
    ("GET", "/v1/traffic/suggested-intentions"): [Case("", REFUSED)],
    ("GET", "/v1/traffic/suggested-sidecars"): [Case("", REFUSED)],
    ("GET", "/v1/traffic/unused-intentions"): [Case("", REFUSED)],
    ("GET", "/v1/traffic/metrics"): [Case("", REFUSED)],
    ("GET", "/v1/traffic/pairs"): [Case("", MISSING)],
    ("GET", "/v1/traffic/series"): [Case("?service=veiled", MISSING)],
    ("GET", "/v1/traffic/services"): [Case("", NOTHING)],
    ("GET", "/v1/traffic/changes"): [Case("", NOTHING)],
    ("GET", "/v1/internal/ui/load"): [Case("", REFUSED)],
    ("GET", "/v1/internal/ui/nodes"): [Case("", NOTHING)],
    ("GET", "/v1/internal/ui/node/"): [Case(OTHER, NOTHING), Case(NODE, NOTHING)],
    ("GET", "/v1/internal/ui/services"): [Case("", NOTHING)],
    ("GET", "/v1/internal/ui/catalog-overview"): [Case("", REFUSED)],
    ("PUT", "/v1/internal/service-virtual-ip"): [Case("", REFUSED, {"Service": "veiled", "ManualVIPs": ["10.9.0.1"]})],
    ("GET", "/v1/namespaces"): [Case("", MISSING)],
    ("PUT", "/v1/namespace"): [Case("", REFUSED, {"Name": "mine"})],
    ("GET", "/v1/namespace/"): [Case("veiled", REFUSED)],
    ("PUT", "/v1/namespace/"): [Case("default", REFUSED, {"Description": "mine"})],
    ("DELETE", "/v1/namespace/"): [Case("veiled", REFUSED)],
    ("GET", "/v1/partitions"): [Case("", NO_PARTITIONS, unknown=NO_PARTITIONS)],
    ("PUT", "/v1/partition"): [Case("", NO_PARTITIONS, unknown=NO_PARTITIONS)],
    **{
        (verb, "/v1/partition/"): [Case("x", NO_PARTITIONS, unknown=NO_PARTITIONS)] for verb in ("GET", "PUT", "DELETE")
    },
    ("GET", "/v1/peerings"): [Case("", REFUSED)],
    ("GET", "/v1/peering/"): [Case("veiled-peer", REFUSED)],
    ("DELETE", "/v1/peering/"): [Case("veiled-peer", REFUSED)],
    ("POST", "/v1/peering/token"): [Case("", REFUSED, {"PeerName": "mine"})],
    ("POST", "/v1/peering/establish"): [Case("", REFUSED, {"PeerName": "mine", "PeeringToken": "e30="})],
    ("GET", "/v1/kv-history/"): [Case("veiled/key", REFUSED), Case("veiled/key?at=1", REFUSED)],
    ("GET", "/v1/operator/retention"): [Case("", REFUSED)],
    ("PUT", "/v1/operator/retention"): [Case("", REFUSED, {"KeyHistoryBytes": 1000})],
    ("GET", "/v1/operator/features"): [Case("", REFUSED)],
    ("GET", "/v1/operator/feature/"): [Case("peering-multiport-upstreams", REFUSED)],
    ("PUT", "/v1/operator/feature/"): [Case("peering-multiport-upstreams", REFUSED, {"Enabled": False})],
    ("GET", "/v1/exported-services"): [Case("", REFUSED)],
    ("GET", "/v1/imported-services"): [Case("", REFUSED)],
    ("GET", "/v1/internal/federation-states"): [Case("", REFUSED)],
    ("GET", "/v1/internal/federation-state/"): [Case("dc1", REFUSED)],
    ("GET", "/v1/internal/federation-states/mesh-gateways"): [Case("", MISSING)],
    ("GET", "/v1/internal/ui/exported-services"): [Case("?peer=x", MISSING)],
    ("GET", "/v1/internal/ui/gateway-services-nodes/"): [Case("veiled-gateway", REFUSED)],
    ("GET", "/v1/internal/ui/gateway-intentions/"): [Case("veiled-gateway", REFUSED)],
    ("GET", "/v1/internal/ui/service-topology/"): [Case("veiled?kind=", REFUSED)],
    ("POST", "/v1/internal/ui/text-check"): [Case("?language=yaml", JUDGES, {"Text": "a: b"})],
    ("GET", "/v1/internal/ui/mesh"): [Case("", NOTHING)],
    ("GET", "/v1/internal/ui/follow"): [Case("", FOLLOWED)],
    ("GET", "/v1/internal/ui/explain"): [Case("?source=veiled-caller&destination=veiled", REFUSED)],
    ("GET", "/v1/internal/ui/proxies"): [Case("?service=veiled", REFUSED)],
    ("GET", "/v1/internal/ui/metrics-proxy/"): [Case("api/v1/query", REFUSED)],
    ("GET", "/v1/kv/"): [
        Case("veiled/key", REFUSED),
        Case("veiled/key?raw", REFUSED),
        Case("veiled?recurse", NOTHING),
        Case("?recurse", NOTHING),
        Case("veiled?keys", NOTHING),
        Case("?keys&separator=/", NOTHING),
    ],
    ("PUT", "/v1/kv/"): [
        Case("veiled/key", REFUSED, b"x"),
        Case("veiled/new", REFUSED, b"x"),
        Case("veiled/key?acquire={session}", REFUSED, b"x"),
    ],
    ("DELETE", "/v1/kv/"): [
        Case("veiled/key", REFUSED),
        Case("veiled?recurse", REFUSED),
        Case("?recurse", REFUSED),
        Case("veiled/key?cas=1", REFUSED),
    ],
    ("GET", "/v1/operator/keyring"): [Case("", REFUSED)],
    ("POST", "/v1/operator/keyring"): [Case("", REFUSED, {"Key": "MTIzNDU2Nzg5MDEyMzQ1Ng=="})],
    ("PUT", "/v1/operator/keyring"): [Case("", REFUSED, {"Key": "MTIzNDU2Nzg5MDEyMzQ1Ng=="})],
    ("DELETE", "/v1/operator/keyring"): [Case("", REFUSED, {"Key": "MTIzNDU2Nzg5MDEyMzQ1Ng=="})],
    ("GET", "/v1/operator/segment"): [Case("", REFUSED)],
    ("GET", "/v1/operator/raft/configuration"): [Case("", REFUSED)],
    ("DELETE", "/v1/operator/raft/peer"): [Case("?id=x", REFUSED), Case("?address=x", REFUSED)],
    ("GET", "/v1/operator/raft/recover"): [Case("", REFUSED)],
    ("PUT", "/v1/operator/raft/recover"): [Case("", REFUSED)],
    ("GET", "/v1/operator/takeover"): [Case("", REFUSED)],
    ("PUT", "/v1/operator/takeover"): [Case("", REFUSED)],
    ("GET", "/v1/operator/usage"): [Case("", REFUSED), Case("?global", REFUSED)],
    ("POST", "/v1/operator/raft/transfer-leader"): [Case("", REFUSED)],
    ("GET", "/v1/operator/autopilot/configuration"): [Case("", REFUSED)],
    ("PUT", "/v1/operator/autopilot/configuration"): [Case("", REFUSED, AUTOPILOT)],
    ("GET", "/v1/operator/autopilot/health"): [Case("", REFUSED)],
    ("GET", "/v1/operator/autopilot/state"): [Case("", REFUSED)],
    ("GET", "/v1/query"): [Case("", NOTHING)],
    ("POST", "/v1/query"): [Case("", REFUSED, QUERY)],
    ("GET", "/v1/query/"): [
        Case("{query}", REFUSED),
        Case("{query}/explain", REFUSED),
        # Any caller that knows a query's name may execute it; its results are filtered by permission.
        Case("veiled-query/execute", Open("names the service that it asks for, and no instance")),
    ],
    ("PUT", "/v1/query/"): [Case("{query}", REFUSED, QUERY)],
    ("DELETE", "/v1/query/"): [Case("{query}", REFUSED)],
    ("PUT", "/v1/session/create"): [Case("", REFUSED, {"Node": OTHER}), Case("", REFUSED, {})],
    ("PUT", "/v1/session/destroy/"): [Case("{session}", REFUSED)],
    ("PUT", "/v1/session/renew/"): [Case("{session}", REFUSED)],
    ("GET", "/v1/session/info/"): [Case("{session}", NOTHING)],
    ("GET", "/v1/session/node/"): [Case(OTHER, NOTHING)],
    ("GET", "/v1/session/list"): [Case("", NOTHING)],
    ("GET", "/v1/coordinate/datacenters"): [Case("", DISCOVERY, unknown=DISCOVERY)],
    ("GET", "/v1/coordinate/nodes"): [Case("", NOTHING)],
    ("GET", "/v1/coordinate/node/"): [Case(OTHER, REFUSED)],
    ("PUT", "/v1/coordinate/update"): [Case("", REFUSED, COORDINATE)],
    ("PUT", "/v1/txn"): [
        Case("", "is refused with 409", TXN, unknown=REFUSED),
        Case("", NOTHING, [{"KV": {"Verb": "get", "Key": "veiled/key"}}]),
        Case("", NOTHING, [{"KV": {"Verb": "get-tree", "Key": "veiled"}}]),
        Case("", NOTHING, [{"Node": {"Verb": "get", "Node": {"Node": OTHER}}}]),
        Case("", NOTHING, [{"Service": {"Verb": "get", "Node": OTHER, "Service": {"ID": "veiled-1"}}}]),
        Case("", NOTHING, [{"Check": {"Verb": "get", "Check": {"Node": OTHER, "CheckID": "veiled-check"}}}]),
    ],
    ("GET", "/v1/snapshot"): [Case("", REFUSED)],
    ("PUT", "/v1/snapshot"): [Case("", REFUSED, b"no archive")],
    ("GET", "/v1/openapi.json"): [Case("", Open("the description of the API itself"), unknown=Open("the same"))],
}
