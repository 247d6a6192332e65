"""Random documents and manual entries about a few services."""

from random import Random
from typing import Any

SERVICES = [f"s{number}" for number in range(12)]
ISTIO, SECURITY, GATEWAY_API = "networking.istio.io", "security.istio.io", "gateway.networking.k8s.io"
CONSUL = "consul.hashicorp.com"


def random_pair(random: Random) -> list[str]:
    """Two services of one group of three, so that some documents stay unrelated."""
    return random.sample(SERVICES[random.randrange(4) :: 4], 2)


def random_document(random: Random, namespaces: list[str]) -> tuple[str, str, str, dict[str, Any]]:
    """A group, a kind, NAMESPACE/NAME and a spec."""
    one, third = random_pair(random)
    other = random.choice((one, one, one, third))
    host, target = random.choice([(one, other)] * 12 + [("api.example.com",) * 2, (one, "api.example.com")])
    to = {"host": target, **random.choice(({}, {}, {"subset": "v1"}, {"port": {"number": 8080}}))}
    split = [{"destination": {"host": host}, "weight": 10}, {"destination": to, "weight": 90}]
    http = {"route": random.choice((split, [{"destination": to}])), **random.choice(({}, {"timeout": "40s"}))}
    subsets = [{"name": "v1", "labels": {"version": "v1"}}]
    policy = {"loadBalancer": {"simple": random.choice(("RANDOM", "LEAST_REQUEST"))}}
    selector = random.choice(({"app": one},) * 4 + ({"app": one, "version": "v1"}, {"version": "v1"}))
    scope = {"selector": {"matchLabels": selector}}
    source = {"source": {"principals": [f"cluster.local/ns/default/sa/{third}"]}}
    rule = random.choice(({"from": [source]}, {"to": [{"operation": {"methods": ["GET"]}}]}, {"unknown": 1}))
    backends = [{"backendRefs": [{"name": name, "port": 8080} for name in sorted({one, other})]}]
    parents = [{"kind": "Service", "group": "", "name": one}]
    intention = random.choice(({"action": "allow"}, {"permissions": [{"action": "allow", "http": {"pathExact": "/"}}]}))
    local = [
        (ISTIO, "VirtualService", {"hosts": [host], "http": [http]}),
        (ISTIO, "VirtualService", {"hosts": [host], "tcp": [{"route": [{"destination": to}]}]}),
        (ISTIO, "VirtualService", {"hosts": [host], "http": [{"delegate": {"name": "common"}}]}),
        (ISTIO, "VirtualService", {"hosts": ["*"], "gateways": ["common"], "http": [http]}),
        (ISTIO, "DestinationRule", {"host": host, "subsets": subsets}),
        (ISTIO, "DestinationRule", {"host": host, "subsets": subsets, "trafficPolicy": policy}),
        (ISTIO, "DestinationRule", {"host": host}),
        *[(SECURITY, "AuthorizationPolicy", {**scope, "action": x, "rules": [rule]}) for x in ("ALLOW", "DENY")],
        (SECURITY, "PeerAuthentication", {**scope, "mtls": {"mode": random.choice(("STRICT", "PERMISSIVE"))}}),
        (GATEWAY_API, "HTTPRoute", {"parentRefs": parents, "rules": backends}),
        (GATEWAY_API, "GRPCRoute", {"parentRefs": parents, "rules": backends}),
        (CONSUL, "ServiceDefaults", {"protocol": random.choice(("tcp", "http", "grpc"))}),
        (CONSUL, "ServiceResolver", random.choice(({"requestTimeout": "5s"}, {"redirect": {"service": third}}))),
        (CONSUL, "ServiceIntentions", {"destination": {"name": one}, "sources": [{"name": third, **intention}]}),
        ("split.smi-spec.io", "TrafficSplit", {"service": one, "backends": [{"service": third, "weight": 1}]}),
    ]
    port = {"number": 8080, "name": "http", "protocol": "HTTP"}
    common = [
        (ISTIO, "DestinationRule", {"host": random.choice(("*.local", "*.example.com")), "trafficPolicy": policy}),
        (ISTIO, "ServiceEntry", {"hosts": [random.choice(("api.example.com", "*.example.com"))], "ports": [port]}),
        (ISTIO, "VirtualService", {"http": [http]}),
        (ISTIO, "Gateway", {"selector": {"istio": "ingressgateway"}, "servers": [{"port": port, "hosts": ["*"]}]}),
        (SECURITY, "AuthorizationPolicy", {"rules": [rule]}),
        (SECURITY, "RequestAuthentication", {**scope, "jwtRules": [{"issuer": "a", "jwksUri": "https://a.example"}]}),
        ("policy.linkerd.io", "Server", {"podSelector": scope["selector"], "port": 8080, "proxyProtocol": "HTTP/1"}),
    ]
    is_common = random.random() < 0.15
    group, kind, spec = random.choice(common if is_common else local)
    name = "common" if is_common else one if group == CONSUL else random.choice((one, one, f"{one}-more"))
    return group, kind, f"{random.choice(namespaces)}/{name}", spec


def random_entry(random: Random) -> dict[str, Any]:
    one, other = random_pair(random)
    fields = random.choice(
        [
            {"Kind": "service-defaults", "Protocol": random.choice(("tcp", "http", "http2"))},
            {"Kind": "service-resolver", "RequestTimeout": "3s"},
            {"Kind": "service-resolver", "Redirect": {"Service": other}},
            {"Kind": "service-intentions", "Sources": [{"Name": other, "Action": "deny"}]},
        ]
    )
    return {"Name": one, **fields}
