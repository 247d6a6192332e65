"""Random changes. Each edits the model's world, and returns what has to be done to the cluster."""

import signal
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.mesh.envoy.apps import HOST
from tests.support.process import free_ports
from tests.system.mesh.guards.cluster import CALLERS, PEER, PROTOCOLS, new_key
from tests.system.mesh.guards.model import Policy, Source

SHOP, BATCH, TEAM_SHOP = Source("shop"), Source("batch"), Source("shop", "team")
PEERS_SHOP, PEERS_OTHER = Source("shop", peer=PEER), Source("other", peer=PEER)
WITH_REQUESTS = ("api", "feed")
ADMINS = Policy("allow", issuer="corp", role="admin")
POLICIES = (
    *(Policy(action, source) for action in ("allow", "deny") for source in (SHOP, BATCH)),
    *(Policy("allow", namespace="default"), Policy("deny", namespace="team"), Policy("allow", path="/")),
    *(Policy("deny", BATCH, path="/admin"), Policy("deny", SHOP, role="user"), ADMINS),
)
PERMISSIONS = ((("deny", "/admin"), ("allow", "/")), (("allow", "/admin"),), (("deny", "/secret"),))
SCRIPT = 'function envoy_on_request(request) request:headers():add("x-number", "{}") end'
PAUSE = 1.5
"""Seconds for which calls flow while the server is frozen or the agent is down."""


class Change(NamedTuple):
    """`narrows`: services of which a rule may get stricter, even if other rules hide that.

    `moves`: services to which new calls may fail until both proxies have the change.
    """

    text: str
    apply: Callable[[], object]
    narrows: tuple = ()
    moves: tuple = ()


def compose_sources(intentions):
    """Return the sources of a `service-intentions` entry."""
    sources = []
    for source, intention in intentions.items():
        fields = {"Name": source.name, "Peer": source.peer}
        fields |= {"Namespace": source.namespace} if source.namespace != "default" else {}
        if isinstance(intention, tuple):
            permissions = [{"Action": action, "HTTP": {"PathPrefix": prefix}} for action, prefix in intention]
            sources.append({**fields, "Permissions": permissions})
        elif intention:
            sources.append({**fields, "Action": intention})
    return sources


def compose_policy(name, policy, selector="Services"):
    """Return the fields of a `workload-policy` entry for a service or a gateway."""
    values = {
        "source.service": policy.source and f"{policy.source.namespace}/{policy.source.name}",
        "source.namespace": policy.namespace,
        "request.path": policy.path,
        "request.auth.principal": policy.issuer and f"{policy.issuer}/*",
        "request.auth.claims[role]": policy.role,
    }
    rule = {"Conditions": [{"Key": key, "Values": [value]} for key, value in values.items() if value]}
    return {"Selector": {selector: [name]}, "Authorization": {"Action": policy.action, "Rules": [rule]}}


class Changes:
    def __init__(self, cluster, random, program_port, authorizer_port):
        self._cluster, self._agent, self._random = cluster, cluster.agent, random
        self._program_port = program_port
        target = {"URI": f"{HOST}:{authorizer_port}", "Timeout": "20s"}
        self._authorizer = {"Config": {"HttpService": {"Target": target}}}
        self._audited = {name: set() for name in (*PROTOCOLS, "*")}
        self._settings = {name: {} for name in PROTOCOLS}
        self._scripts, self._deck, self._switches = {}, [], set()
        self._spare_ports = dict(zip(cluster.ports, free_ports(len(cluster.ports)), strict=True))

    def choose(self, world):
        """Draw from a shuffled deck, so that even a short run has every kind."""
        if not self._deck:
            self._deck = [getattr(self, name) for name in dir(self) if name.startswith("change_")]
            self._deck += [self.change_intention] * 4 + [self.change_policy] * 2
            self._random.shuffle(self._deck)
        kind = self._deck.pop()
        return kind.__name__.removeprefix("change_"), kind(world)

    def write_all(self, world):
        self._write_exports(world)
        self._agent.json("PUT", "/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
        for name in PROTOCOLS:
            self._write_defaults(world, name)
            self._write_intentions(world, name)
            self._write_verification(world, name)
            for policy in world.services[name].policies:
                self._write_policy(world, name, policy)

    def _pick(self, items):
        return self._random.choice(list(items))

    def _toggle(self, switch):
        self._switches ^= {switch}
        return switch in self._switches

    def _store(self, kind, name, is_present, **fields):
        if is_present:
            self._cluster.write(kind, name, **fields)
        else:
            self._agent.json("DELETE", f"/v1/config/{kind}/{name}")

    # Rules

    def change_intention(self, world):
        name = self._pick(world.services)
        sources = [SHOP, BATCH, Source("*"), PEERS_SHOP, Source("*", peer=PEER), Source("absent")]
        source = self._pick(sources + [TEAM_SHOP, Source("*", "team"), Source("*", "*")] * world.has_namespaces)
        intentions = world.services[name].intentions
        choices = ["allow", "allow", "deny", None, *(PERMISSIONS if name in WITH_REQUESTS and not source.peer else ())]
        intention = intentions[source] = self._pick(item for item in choices if item != intentions.get(source))
        narrows = () if intention == "allow" and source.name != "*" else tuple(PROTOCOLS) if name == "*" else (name,)
        return Change(f"{source} => {name}: {intention}", lambda: self._write_intentions(world, name), narrows)

    def change_callers(self, world):
        """Allow a caller that never calls."""
        name = self._pick(("db", "db", "api", "cache"))
        world.services[name].intentions[Source(f"job-{self._random.randrange(30)}")] = "allow"
        return Change(f"one more caller of {name}", lambda: self._write_intentions(world, name))

    def change_audit_mode(self, world):
        name = self._pick(world.services)
        self._audited[name] ^= {"suspect"}
        return Change(f"audited at {name}: {self._audited[name]}", lambda: self._write_intentions(world, name))

    def _write_intentions(self, world, name):
        sources = [{"Name": item, "Action": "deny", "Audit": True} for item in self._audited[name]]
        sources += compose_sources(world.services[name].intentions)
        self._store("service-intentions", name, sources, Sources=sources)

    def change_policy(self, world):
        name = self._pick(PROTOCOLS)
        policies = world.services[name].policies
        is_added = self._random.randrange(3) >= len(policies)
        policy = self._pick(item for item in POLICIES if (item in policies) != is_added)
        has_allowing = any(item.action == "allow" for item in policies)
        policies ^= {policy}
        widens = is_added and has_allowing if policy.action == "allow" else not is_added
        text = f"{name} {'gets' if is_added else 'loses'} {policy}"
        return Change(text, lambda: self._write_policy(world, name, policy), () if widens else (name,))

    def _write_policy(self, world, name, policy):
        is_present = policy in world.services[name].policies
        self._store("workload-policy", f"{name}-{POLICIES.index(policy)}", is_present, **compose_policy(name, policy))

    def change_verification(self, world):
        service = world.services[name := self._pick(WITH_REQUESTS)]
        service.verifies_tokens ^= True
        text = f"{name} verifies tokens: {service.verifies_tokens}"
        return Change(text, lambda: self._write_verification(world, name), (name,))

    def _write_verification(self, world, name):
        fields = {"Selector": {"Services": [name]}, "JWTProviders": self._cluster.providers}
        self._store("workload-policy", f"{name}-tokens", world.services[name].verifies_tokens, **fields)

    def change_forwarding(self, _):
        forwards = self._toggle("forwarding")
        return Change(f"forwardOriginalToken: {forwards}", lambda: self._cluster.write_issuers(forwards))

    def change_export(self, world):
        withheld = [name for name in PROTOCOLS if not world.services[name].is_exported]
        service = world.services[name := self._pick(withheld or PROTOCOLS)]
        service.is_exported ^= True
        narrows = () if service.is_exported else (name,)
        return Change(f"{name} is exported: {service.is_exported}", lambda: self._write_exports(world), narrows)

    def _write_exports(self, world):
        names = [name for name in PROTOCOLS if world.services[name].is_exported]
        exports = [{"Name": name, "Consumers": [{"Peer": PEER}]} for name in names]
        self._cluster.write("exported-services", "default", Services=exports)

    def change_namespaces(self, world):
        if not world.has_namespaces:
            world.has_namespaces = True

            def create():
                assert self._agent.cli("operator", "feature", "set", "namespaces", "enabled").returncode == 0
                self._agent.json("PUT", "/v1/namespace", {"Name": "team"})
                self._agent.until(lambda: self._cluster.fetch_certificate(TEAM_SHOP) or True)

            return Change("the first namespace", create)
        if self._toggle("namespace"):
            return Change("another namespace", lambda: self._agent.json("PUT", "/v1/namespace", {"Name": "spare"}))
        return Change("a namespace is deleted", lambda: self._agent.json("DELETE", "/v1/namespace/spare"))

    # Defaults and extensions

    def change_authorizer(self, world):
        service = world.services[name := self._pick(WITH_REQUESTS)]
        service.asks_authorizer ^= True
        narrows = (name,) if service.asks_authorizer else ()
        if service.asks_authorizer and self._random.random() < 0.5:
            self._toggle(("custom", name))
        write = self._write_custom_policy if ("custom", name) in self._switches else self._write_defaults
        return Change(f"ext-authz of {name}: {bool(narrows)}, {write.__name__}", lambda: write(world, name), narrows)

    def _write_custom_policy(self, world, name):
        extension = {"Name": "builtin/ext-authz", "Arguments": self._authorizer}
        rules = {"Action": "custom", "Extension": extension, "Rules": [{}]}
        fields = {"Selector": {"Services": [name]}, "Authorization": rules}
        self._store("workload-policy", f"{name}-custom", world.services[name].asks_authorizer, **fields)

    def change_script(self, world):
        name = self._pick(WITH_REQUESTS)
        self._scripts[name] = (self._scripts.get(name, 0) + 1) % 3
        return Change(f"Lua of {name}: {self._scripts[name]}", lambda: self._write_defaults(world, name))

    def change_limits(self, world):
        name, number = self._pick(PROTOCOLS), self._random.randrange(1000, 2000)
        field = self._pick(("MaxInboundConnections", "MaxRequestHeadersKB", "LocalConnectTimeoutMs"))
        self._settings[name][field] = number * (10 if field.endswith("Ms") else 1)
        return Change(f"{field} of {name}", lambda: self._write_defaults(world, name))

    def change_tls_mode(self, world):
        name = self._pick(PROTOCOLS)
        mode = self._settings[name]["MutualTLSMode"] = "permissive" if self._toggle(("tls", name)) else "strict"
        return Change(f"{name} is {mode}", lambda: self._write_defaults(world, name))

    def change_protocol(self, world):
        service = world.services["db"]
        service.protocol = "http" if service.protocol == "tcp" else "tcp"
        return Change(f"db speaks {service.protocol}", lambda: self._write_defaults(world, "db"), ("db",))

    def _write_defaults(self, world, name):
        service, extensions = world.services[name], {}
        if service.asks_authorizer and ("custom", name) not in self._switches:
            extensions["builtin/ext-authz"] = self._authorizer
        if number := self._scripts.get(name):
            extensions["builtin/lua"] = {"Listener": "inbound", "Script": SCRIPT.format(number)}
        listed = [
            {"Name": key, "Required": True, "Arguments": {"ProxyType": "connect-proxy", **arguments}}
            for key, arguments in extensions.items()
        ]
        fields = {"Protocol": service.protocol, "EnvoyExtensions": listed, **self._settings[name]}
        self._cluster.write("service-defaults", name, **fields)

    def change_access_logs(self, _):
        logs = {"Enabled": self._toggle("logs")}
        return Change(f"access logs: {logs}", lambda: self._cluster.write("proxy-defaults", "global", AccessLogs=logs))

    def change_failover(self, _):
        is_present = self._toggle(("failover", name := self._pick(PROTOCOLS)))
        fields = {"Subsets": {"none": {"Filter": "Service.Port == 1"}}, "Failover": {"*": {"ServiceSubset": "none"}}}
        text = f"failover of {name}: {is_present}"
        return Change(text, lambda: self._store("service-resolver", name, is_present, **fields))

    # Registrations and processes

    def _reload(self):
        self._cluster.write_services()
        self._agent.json("PUT", "/v1/agent/reload")

    def change_nothing(self, _):
        return Change("a reload", self._reload)

    def change_named_ports(self, _):
        extras = self._cluster.extras[name := self._pick(PROTOCOLS)]
        if not extras.pop("ports", None):
            extras["ports"] = [{"name": "main", "port": self._program_port, "default": True}, {"name": "b", "port": 1}]
        return Change(f"{name} has named ports: {'ports' in extras}", self._reload)

    def change_port(self, _):
        name, ports = self._pick(PROTOCOLS), self._cluster.ports
        key = self._pick((name, (self._pick(CALLERS), name)))

        def move():
            ports[key], self._spare_ports[key] = self._spare_ports[key], ports[key]
            self._reload()

        return Change(f"another port for {key}", move, moves=(name,))

    def change_registrations_while_frozen(self, _):
        for extras in self._cluster.extras.values():
            extras["meta"] = {"build": str(self._random.randrange(3))}

        def reload():
            with self._cluster.frozen_server():
                self._reload()
                time.sleep(PAUSE)

        return Change("new registrations while the server is frozen", reload)

    def change_while_agent_is_down(self, world):
        inner = self._pick((self.change_intention, self.change_callers, self.change_access_logs))(world)
        number, cluster = self._pick((signal.SIGTERM, signal.SIGKILL)), self._cluster

        def restart():
            agent = cluster.agent
            agent.stop(number)
            self._agent = cluster.agent = cluster.server
            try:
                inner.apply()
            finally:
                self._agent = cluster.agent = agent
            with cluster.frozen_server():
                agent.start()
                time.sleep(PAUSE)
            agent.ready()

        return inner._replace(text=f"after {number.name} of the agent: {inner.text}", apply=restart)

    def change_server_process(self, _):
        def restart():
            self._cluster.server.stop(signal.SIGKILL)
            self._cluster.server.start()
            self._agent.until(lambda: self._agent.json("PUT", "/v1/kv/ready"))

        return Change("the server is killed and started", restart)

    def change_root(self, _):
        config = {"Provider": "consul", "Config": {"PrivateKey": new_key()[1].decode()}}
        return Change("a new root", lambda: self._agent.json("PUT", "/v1/connect/ca/configuration", config))
