"""Generates registrations and entries from so few names, hosts and ports that many of them collide."""

import itertools
import random

from tests.mesh.envoy.apps import HOST

NAMES = ("web", "Web", "v1.web", "api", "api-sidecar-proxy", "local_app", "public_listener", "detection_api")
SUBSETS = ("v1", "v2")
HOSTS = ("a.example", "A.example", "b.a.example", "a.example.", "my_host", "web.ingress.consul")
WILDCARDS = ("*", "*.example", "*.Example", "*.a.example")
ADDRESSES = (HOST, "127.0.0.2", "localhost", "LOCALHOST", "::1", "0:0::1")
"""Envoys resolve or dial these, so all are loopback."""
LISTEN_ADDRESSES = (HOST, HOST, "127.0.0.2")
PATHS = ("/", "/a", "/a/", "/A", "/a_b", "/a/b")
HEADERS = ("x-a", "X-A", "host", ":path")
PROTOCOLS = ("http", "http", "http", "tcp", "http2", "grpc")
SDS = {"ClusterName": "ads", "CertResource": "common"}
"""The control plane's cluster stands in for an SDS server."""


class Inputs:
    """The inputs of one seed. `ports` has a few free ones for each proxy."""

    def __init__(self, seed, ports, certificates):
        self._random = random.Random(seed)
        self._ports = ports
        self._certificates = certificates
        self._protocol = self.one(PROTOCOLS)

    def one(self, choices):
        return self._random.choice(choices)

    def some(self, choices, most=3):
        return self._random.sample(choices, self._random.randint(1, min(most, len(choices))))

    def maybe(self, **fields):
        """Return about a third of the fields."""
        return {name: value for name, value in fields.items() if self._random.random() < 0.35}

    def instances(self):
        """Yield the services that the proxies call."""
        numbers = itertools.count()  # IDs that differ only in case are the same.
        for name in self.some(NAMES, len(NAMES)):
            for number in itertools.islice(numbers, self.one((1, 1, 2, 3))):
                place = {"Address": self.one(ADDRESSES), "Port": self.one((1, 2)), "Meta": {"v": self.one(SUBSETS)}}
                tagged = self.maybe(TaggedAddresses={"virtual": {"Address": self.one(ADDRESSES), "Port": 1}})
                yield {"ID": f"{name}-{number}", "Service": name, **place, **self.maybe(Connect={"Native": True})}
                proxy = {"DestinationServiceName": name, **self.maybe(TransparentProxy={"DialedDirectly": True})}
                if self.one((True, True, False)):
                    sidecar = {"ID": f"{name}-{number}-proxy", "Service": f"{name}-proxy", "Kind": "connect-proxy"}
                    yield {**sidecar, **place, **tagged, "Proxy": proxy}

    def proxy(self, name):
        """Return the registration of a proxy with a running Envoy."""
        ports = self._ports[name]
        registration = {"Service": name, "Kind": name, "Address": HOST, "Port": self.one(ports)}
        if name.endswith("-gateway"):
            places = {key: {"Address": self.one(LISTEN_ADDRESSES), "Port": self.one(ports)} for key in ("lan", "wan")}
            config = self.maybe(envoy_gateway_bind_tagged_addresses=True, envoy_gateway_bind_addresses=places)
            return {**registration, "TaggedAddresses": places, "Proxy": {"Config": config}}
        upstreams = [
            {"DestinationName": target, "LocalBindPort": port, "LocalBindAddress": self.one((HOST, "localhost", ""))}
            | self.maybe(Config={"protocol": self.one(PROTOCOLS)})
            for target, port in zip(self.some(NAMES), self.some(ports * 2, 6), strict=False)
        ]
        paths = [
            {"Path": self.one(PATHS), "ListenerPort": port, "LocalPathPort": self.one((1, 2))}
            | self.maybe(Protocol="http2")
            for port in self.some(ports, 2)
        ]
        proxy = {"DestinationServiceName": self.one(NAMES), "LocalServicePort": 1, "Upstreams": upstreams}
        proxy |= self.maybe(Expose={"Paths": paths}, MutualTLSMode="permissive")
        if name == "transparent":
            proxy |= {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": self.one(ports)}}
        return {**registration, "Kind": "connect-proxy", "Proxy": proxy}

    def entries(self):
        """Yield entries, of which the servers refuse some."""
        yield {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": self._protocol}}
        yield {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True}
        for make in (self._defaults, self._resolver, self._splitter, self._router, self._intentions):
            for name in self.some(NAMES, 4):
                yield {"Name": name, **make()}
        lines = [{"Name": name, "Consumers": [{"Peer": self.one(("p", "P"))}]} for name in self.some((*NAMES, "*"))]
        yield {"Kind": "exported-services", "Name": "default", "Services": lines}
        linked = [{"Name": name} for name in self.some((*NAMES, "*", "*"), 5)]
        yield {"Kind": "terminating-gateway", "Name": "terminating-gateway", "Services": linked}
        for name, pair in self._certificates.items():
            yield {"Kind": "inline-certificate", "Name": name, **pair}
        for _ in range(4):  # The last valid one applies.
            yield self._ingress_gateway()
            yield self._api_gateway()
        for name in self.some(NAMES, 4):
            yield {"Name": name, **self._http_route()}
            target = [{"Name": self.one(NAMES)}]
            yield {"Kind": "tcp-route", "Name": name, "Parents": [{"Name": "api-gateway"}], "Services": target}

    def _changes(self):
        return self.maybe(Add={self.one(HEADERS): "1"}, Set={self.one(HEADERS): "%"}, Remove=self.some(HEADERS))

    def _defaults(self):
        destination = {"Addresses": self.some(ADDRESSES), "Port": self.one((1, 443))}
        return {"Kind": "service-defaults", **self.maybe(Protocol=self.one(PROTOCOLS), Destination=destination)}

    def _resolver(self):
        if self.one((True, False, False)):
            return {"Kind": "service-resolver", "Redirect": {"Service": self.one(NAMES)}}
        subsets = {name: {"Filter": f"Service.Meta.v == {name}"} for name in SUBSETS}
        failover = {"*": {"Targets": [{"Service": self.one(NAMES)} for _ in range(self.one((1, 2, 3)))]}}
        balancer = {"Policy": self.one(("ring_hash", "maglev", "least_request"))}
        fields = self.maybe(DefaultSubset=self.one(SUBSETS), Failover=failover, LoadBalancer=balancer)
        return {"Kind": "service-resolver", "Subsets": subsets, **fields}

    def _splitter(self):
        weights = self.one(((100,), (50, 50), (100, 0), (99.99, 0.01)))
        splits = [
            {"Weight": weight, "Service": name, **self.maybe(RequestHeaders=self._changes())}
            for weight, name in zip(weights, self._random.sample(NAMES, 2), strict=False)
        ]
        return {"Kind": "service-splitter", "Splits": splits}

    def _router(self):
        routes = [
            {
                "Match": {"HTTP": {self.one(("PathExact", "PathPrefix", "PathRegex")): path}},
                "Destination": {"Service": self.one(NAMES), **self.maybe(RequestHeaders=self._changes())},
            }
            for path in self.some(PATHS)
        ]
        return {"Kind": "service-router", "Routes": routes}

    def _intentions(self):
        permissions = [{"Action": "deny", "HTTP": {"PathPrefix": self.one(PATHS)}}]
        rules = ({"Action": "allow"}, {"Action": "deny"}, {"Permissions": permissions})
        sources = [{"Name": name, **self.one(rules)} for name in self.some((*NAMES, "*"))]
        return {"Kind": "service-intentions", "Sources": sources}

    def _ingress_gateway(self):
        listeners = []
        for port in self.some(self._ports["ingress-gateway"], 2):
            hosts = self._random.sample((*HOSTS, *WILDCARDS, f"a.example:{port}", f"*.example:{port}"), 12)
            services = [{"Name": self.one(NAMES)}]
            if self._protocol != "tcp":
                services = [{"Name": name} for name in self.some((*NAMES, "*"), 4)]
                for service in services:
                    if service["Name"] != "*" and self.one((True, True, False)):
                        service["Hosts"] = [hosts.pop() for _ in range(self.one((1, 2, 3)))]
                        service |= self.maybe(TLS={"SDS": SDS}, RequestHeaders=self._changes())
            tls = self.maybe(TLS=self.one(({"Enabled": True}, {"SDS": SDS})))
            listeners.append({"Port": port, "Protocol": self._protocol, "Services": services, **tls})
        return {"Kind": "ingress-gateway", "Name": "ingress-gateway", "Listeners": listeners}

    def _api_gateway(self):
        has_tls, listeners = self.one((True, False)), []
        for number in range(self.one((1, 2, 3, 4))):
            listener = {"Name": f"l{number}", "Port": self.one(self._ports["api-gateway"][:2]), "Protocol": "tcp"}
            if self._protocol != "tcp":
                listener |= {"Protocol": "http", "Hostname": self.one(("", *HOSTS, *WILDCARDS))}
            if has_tls:
                listener["TLS"] = {"Certificates": [{"Name": name} for name in self.some(list(self._certificates))]}
            listeners.append(listener)
        return {"Kind": "api-gateway", "Name": "api-gateway", "Listeners": listeners}

    def _http_route(self):
        rules = [
            {
                "Matches": [{"Path": {"Match": self.one(("exact", "prefix", "regex")), "Value": path}}],
                "Filters": self.maybe(Headers=[self._changes()], URLRewrite={"Path": self.one(PATHS)}),
                "Services": [{"Name": self.one(NAMES), "Weight": weight} for weight in self.some((0, 1, 2**31 - 1))],
            }
            for path in self.some(PATHS, 2)
        ]
        parents = [{"Name": "api-gateway"}]
        return {"Kind": "http-route", "Parents": parents, "Rules": rules, **self.maybe(Hostnames=self.some(HOSTS))}
