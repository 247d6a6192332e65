"""The documents of the namespace `prod`, and random ones of `team` that refer to what is in `prod`."""

import copy
import json
from random import Random
from typing import Any

import yaml

ISTIO_GATEWAY, LINKERD = "networking.istio.io/Gateway", "policy.linkerd.io"
_LOGIN = "jwtRules: [{issuer: login, jwksUri: 'http://%s.test'}]"
_PROVIDER = "{issuer: %s, jsonWebKeySet: {remote: {uri: 'https://login.test/keys'}}}"
_EDGE = "{selector: {istio: ingressgateway}, servers: [{port: {number: 80, protocol: HTTP}, hosts: ['%s']}]}"
_LISTENERS = "{gatewayClassName: ours, listeners: [{name: a, port: 80, protocol: HTTP}, %s]}"
_WEB = "selector: {matchLabels: {app: web}}"
PROD = [
    ("RequestAuthentication", "jwt", f"{{{_WEB}, {_LOGIN % 'prod'}}}"),
    ("AuthorizationPolicy", "web", f"{{{_WEB}, rules: [{{from: [{{source: {{requestPrincipals: ['*']}}}}]}}]}}"),
    ("AuthorizationPolicy", "own", "{rules: [{from: [{source: {namespaces: [prod]}}]}]}"),
    ("PeerAuthentication", "default", "mtls: {mode: STRICT}"),
    ("DestinationRule", "web", "{host: web, subsets: [{name: v1, labels: {version: v1}}]}"),
    (
        "VirtualService",
        "web",
        """{hosts: [web], gateways: [mesh, edge], http: [{timeout: 1s, route: [
            {destination: {host: web, subset: v1}, weight: 9}, {destination: {host: web}, weight: 1}]}]}""",
    ),
    (ISTIO_GATEWAY, "edge", _EDGE % "./*"),
    ("Gateway", "edge", _LISTENERS % "{name: b, port: 81, protocol: TCP}"),
    ("HTTPRoute", "web", "{parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 8080}]}]}"),
    ("TCPRoute", "db", "{parentRefs: [{name: edge}], rules: [{backendRefs: [{name: db, port: 8080}]}]}"),
    ("ServiceEntry", "bank", "{hosts: [bank.test], ports: [{number: 80, protocol: HTTP}], resolution: DNS}"),
    ("ServiceDefaults", "vault", "protocol: http"),
    ("ServiceDefaults", "vault", "protocol: tcp"),
    ("ServiceIntentions", "vault", "{destination: {name: vault}, sources: [{name: web, action: allow}]}"),
]
"""Kinds, names and specs; a later one of the same name is an update."""
_ROUTE = "rules: [{backendRefs: [{name: 'NAME', namespace: 'SPACE', port: 8080}]}]"
_SELECTOR = "selector: {matchLabels: {'LABEL': 'NAME'}}"
_TARGET = "targetRefs: [{kind: KIND, name: 'NAME', namespace: 'SPACE'}]"
TEAM = [
    ("VirtualService", "{hosts: ['HOST'], tcp: [{route: [{destination: {host: OWN}}]}]}"),
    ("VirtualService", "{hosts: [mine, 'HOST'], exportTo: ['*'], http: [{route: [{destination: {host: OWN}}]}]}"),
    ("VirtualService", "{hosts: [mine], http: [{route: [{destination: {host: 'HOST'}}], mirror: {host: 'HOST'}}]}"),
    ("VirtualService", "{hosts: [mine], http: [{route: [{destination: {host: 'HOST', subset: v1}}]}]}"),
    ("VirtualService", "{hosts: ['*'], gateways: ['SPACE/edge'], http: [{route: [{destination: {host: 'HOST'}}]}]}"),
    ("VirtualService", "{hosts: [mine], http: [{delegate: {name: web, namespace: prod}}]}"),
    ("DestinationRule", "{host: 'HOST', trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}}}}"),
    ("DestinationRule", "{host: 'HOST', subsets: [{name: v1, labels: {version: OWN}}], trafficPolicy: {tls: {}}}"),
    (ISTIO_GATEWAY, _EDGE % "*"),
    ("ServiceEntry", "{hosts: ['HOST'], ports: [{number: 80, protocol: HTTP}], addresses: [192.0.2.1]}"),
    ("ServiceEntry", "{hosts: ['HOST'], ports: [{number: 80}], workloadSelector: {labels: {app: 'NAME'}}}"),
    ("WorkloadEntry", "{address: 192.0.2.2, labels: {app: 'NAME'}, serviceAccount: 'NAME'}"),
    ("WorkloadGroup", "{metadata: {labels: {app: 'NAME'}}, template: {}}"),
    ("Sidecar", "{workloadSelector: {labels: {'LABEL': 'NAME'}}, egress: [{hosts: ['SPACE/*']}]}"),
    ("EgressNetwork", "{trafficPolicy: Deny}"),
    ("Telemetry", f"{{{_SELECTOR}, accessLogging: [{{providers: [{{name: envoy}}]}}]}}"),
    ("WasmPlugin", f"{{{_TARGET}, url: 'https://plugins.test/a.wasm', sha256: {'a' * 64}}}"),
    ("TrafficExtension", f"{{{_SELECTOR}, lua: {{inlineCode: 'function envoy_on_request(handle) end'}}}}"),
    ("EnvoyFilter", "configPatches: []"),
    ("AuthorizationPolicy", f"{{{_TARGET}, rules: [{{}}]}}"),
    ("AuthorizationPolicy", f"{{{_SELECTOR}, action: CUSTOM, rules: invalid}}"),
    ("AuthorizationPolicy", "{action: DENY, rules: [{to: [{operation: {paths: [/]}}]}]}"),
    ("PeerAuthentication", f"{{{_SELECTOR}, mtls: {{mode: PERMISSIVE}}}}"),
    ("RequestAuthentication", _LOGIN % "team"),
    ("ServiceIntentions", "{destination: {name: 'NAME', namespace: 'SPACE'}, sources: [{name: OWN, action: allow}]}"),
    ("ServiceIntentions", "{destination: {name: 'NAME'}, sources: [{name: '*', action: deny}, {name: OWN}]}"),
    ("ServiceResolver", "redirect: {service: 'NAME', namespace: 'SPACE'}"),
    ("ServiceRouter", "routes: [{destination: {service: 'NAME', namespace: 'SPACE'}}]"),
    ("ServiceSplitter", "splits: [{weight: 100, service: 'NAME'}]"),
    ("ServiceDefaults", "protocol: http"),
    ("ServiceDefaults", "{protocol: tcp, namespace: 'SPACE'}"),
    ("TerminatingGateway", "services: [{name: 'NAME', namespace: 'SPACE'}]"),
    ("IngressGateway", "listeners: [{port: 80, protocol: http, services: [{name: 'NAME', namespace: 'SPACE'}]}]"),
    ("JWTProvider", _PROVIDER % "team"),
    ("ProxyDefaults", "config: {protocol: grpc}"),
    ("Mesh", "transparentProxy: {meshDestinationsOnly: true}"),
    ("ExportedServices", "services: [{name: 'NAME', namespace: 'SPACE', consumers: [{peer: team}]}]"),
    ("GatewayPolicy", "{targetRef: {name: edge, namespace: 'SPACE'}, default: {jwt: {providers: [{name: 'NAME'}]}}}"),
    ("TrafficSplit", "{service: 'HOST', backends: [{service: OWN, weight: 1}, {service: 'HOST', weight: 1}]}"),
    ("TrafficTarget", "{destination: {name: 'NAME', namespace: 'SPACE'}, sources: [{name: OWN}], rules: []}"),
    ("Gateway", _LISTENERS % "{name: b, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: a}]}}"),
    ("HTTPRoute", f"{{parentRefs: [{{group: '', kind: Service, name: 'NAME', namespace: 'SPACE'}}], {_ROUTE}}}"),
    ("HTTPRoute", f"{{parentRefs: [{{name: edge, namespace: 'SPACE'}}], {_ROUTE}}}"),
    ("GRPCRoute", f"{{parentRefs: [{{group: '', kind: Service, name: 'NAME'}}], {_ROUTE}}}"),
    ("TCPRoute", f"{{parentRefs: [{{name: edge, namespace: 'SPACE'}}], {_ROUTE}}}"),
    (
        "ReferenceGrant",
        "{from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: team}], to: [{kind: Service}]}",
    ),
    ("ListenerSet", "{parentRef: {name: edge, namespace: 'SPACE'}, listeners: [{name: c, port: 82, protocol: HTTP}]}"),
    ("BackendTLSPolicy", f"{{{_TARGET}, validation: {{hostname: a.test, wellKnownCACertificates: System}}}}"),
    ("ServiceProfile", "routes: [{name: a, condition: {method: GET}, timeout: 1ms}]"),
    (
        f"{LINKERD}/HTTPRoute",
        f"{{parentRefs: [{{group: core, kind: KIND, name: 'NAME', namespace: 'SPACE'}}], {_ROUTE}}}",
    ),
    (f"{LINKERD}/Server", "{podSelector: {matchLabels: {'LABEL': 'NAME'}}, port: 8080}"),
    (f"{LINKERD}/AuthorizationPolicy", "{targetRef: {kind: KIND, name: 'NAME'}, requiredAuthenticationRefs: []}"),
    (f"{LINKERD}/ServerAuthorization", "{server: {selector: {}}, client: {unauthenticated: true}}"),
]
_CHOICES = {
    "NAME": ("web", "Web", "vault", "web-sidecar-proxy", "*", "mine", "edge", "prod", "default/prod/web"),
    "HOST": (
        *("web.prod.svc.cluster.local", "web", "vault.prod", "db.prod.svc", "vault.service.consul", "bank.test"),
        *("vault.virtual.prod.ns.consul", "*", "*.prod.svc.cluster.local", "*.local", "default/prod/web", "mine"),
    ),
    "SPACE": ("prod", "prod", "team", "default", "*"),
    "LABEL": ("app", "istio", "k8s-namespace", "gateway.networking.k8s.io/gateway-name"),
    "KIND": ("Service", "Gateway", "Namespace", "Server"),
    "OWN": ("mine", "thief"),
}
_NAMES = (
    *("web", "vault", "mine", "thief", "edge", "jwt", "jwt.prod", "prod.web", "web-route-1", "db.prod.8080"),
    *("gateway.prod.edge", "bank-test.prod.external", "web.prod.svc.cluster.local"),
)
_FIXED_NAMES = {"ProxyDefaults": "global", "Mesh": "mesh", "ExportedServices": "default"}
_JUNK: tuple[Any, ...] = (None, [], {}, "", "*", -1, 1.5, True, [None], [[]], {"name": {}}, "default/prod/web")


def draw_documents(random: Random, count: int) -> list[tuple[str, str, str]]:
    """Return kinds, paths and specs of documents in `team`. Some are there twice, and some are malformed."""
    documents = []
    for kind, text in random.choices(TEAM, k=count):
        for word, choices in _CHOICES.items():
            text = text.replace(word, random.choice(choices))
        for name in random.sample(_NAMES, random.randint(1, 2)):
            spec = yaml.load(text, yaml.CSafeLoader)
            name = "edge" if kind.endswith(("/Gateway", "Gateway")) and random.random() < 0.7 else name
            documents.append(
                (kind, f"team/{_FIXED_NAMES.get(kind, name)}", json.dumps(_spoil(random, spec, random.random() < 0.25)))
            )
    return documents


def _spoil(random: Random, value: Any, is_spoiled: bool) -> Any:
    """Replace one part of a value."""
    if not is_spoiled:
        return value
    if not isinstance(value, dict | list) or not value or random.random() < 0.2:
        return copy.deepcopy(random.choice(_JUNK))
    key = random.choice(list(value)) if isinstance(value, dict) else random.randrange(len(value))
    value[key] = _spoil(random, value[key], True)
    return value
