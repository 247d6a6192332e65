"""Random changes of all that the upstreams of transparent proxies depend on, written directly into a store."""

import random
from typing import Any

from model.go.weak_decode import decode_weakly
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.operator import AssignVirtualIPsRequest
from server.state.config_entries import entry_key
from server.state.store import Store
from tests.mesh.policies.entries import policy, rule
from tests.server.endpoints.mesh.entries import entry

NAMES = ("web", "db", "api", "Web", "cart")
IDENTITIES = (
    *({"source.serviceAccount": name} for name in ("shop/buyer", "shop/web", "default/db")),
    *({"source.principal": name} for name in ("*", "cluster.local/ns/shop/sa/buyer", "*/sa/web")),
    *({"source.namespace": "shop"}, {"!source.namespace": "lab"}, {"source.namespace": "sh*"}),
    *({"request.method": "GET"}, {"destination.port": "80"}),
)


class RandomMesh:
    """Makes the changes of one seed, in some namespaces."""

    def __init__(self, seed: int, namespaces: tuple[str, ...]) -> None:
        self._random, self._namespaces = random.Random(seed), namespaces
        self._choose = self._random.choice
        self._changes = [self._register] * 5 + [self._deregister, self._assign_address, self._delete_entry]
        self._changes += [self._write_entry] * self._choose((2, 5))
        self._kinds = [self._intentions, self._routes, self._defaults] + [self._policy] * self._choose((0, 1, 2))

    def change(self, store: Store, index: int) -> None:
        """Make one change."""
        self._choose(self._changes)(store, index, self._choose(NAMES), self._choose(self._namespaces))

    def _some(self, share: float, **fields: Any) -> dict[str, Any]:
        return {key: value for key, value in fields.items() if self._random.random() < share}

    def _register(self, store: Store, index: int, name: str, namespace: str) -> None:
        choose, uid = self._choose, self._choose("123")
        labels = {"k8s-namespace": choose(("shop", "shop", "lab")), "synthetic-node": "true", "pod-uid": uid}
        rare = {"lictor_io__defaults": "istio", "lictor-wake-timeout": "1s", "k8s-ports": "admin=81"}
        meta = self._some(0.8, app=name, **labels) | self._some(0.15, version=choose("12"), **rare)
        if name == NAMES[int(uid) - 1] and namespace == self._namespaces[int(uid) % len(self._namespaces)]:
            meta["k8s-main-service"] = "true"
        raw = {"ID": choose((name, name, "any")), "Service": name, "Namespace": namespace, "Meta": meta, "Port": 80}
        if self._random.random() < 0.5:
            proxy = {"DestinationServiceName": name, "LocalServicePort": choose((80, 80, 81)), "Mode": "transparent"}
            proxy |= self._some(0.15, Mode="direct", MutualTLSMode="permissive", Config={"protocol": "http"})
            address = {"virtual": {"Address": choose((f"10.0.{len(namespace)}.{NAMES.index(name)}",) * 9 + ("::1",))}}
            raw |= {"ID": f"{raw['ID']}-proxy", "Service": f"{name}-proxy", "Kind": "connect-proxy", "Proxy": proxy}
            raw |= self._some(0.8, TaggedAddresses=address)
        else:
            raw |= self._some(0.1, TaggedAddresses={"unproxied": {}}, Kind=choose(("ingress-gateway", "mesh-gateway")))
        request = RegisterRequest(node=choose(("a", "b")), address="10.1.0.1", service=decode_weakly(NodeService, raw))
        store.catalog.register(index, request)

    def _deregister(self, store: Store, index: int, name: str, namespace: str) -> None:
        if rows := store.catalog.within(namespace).instances.rows():
            row = self._choose(rows)
            store.catalog.delete_service(index, row.node, row.service.id, namespace)

    def _assign_address(self, store: Store, index: int, name: str, namespace: str) -> None:
        store.virtual_ips.assign(index, name, namespace=namespace)
        addresses = [f"10.2.0.{self._random.randrange(12)}"]
        request = AssignVirtualIPsRequest(service=name, namespace=namespace, manual_vips=addresses)
        store.virtual_ips.commands()[0].apply(index, request)

    def _delete_entry(self, store: Store, index: int, name: str, namespace: str) -> None:
        if rows := store.config_entries.rows.rows():
            store.config_entries.delete(index, entry_key(self._choose(rows)))

    def _write_entry(self, store: Store, index: int, name: str, namespace: str) -> None:
        store.config_entries.put(index, entry(**{"Name": name, "Namespace": namespace} | self._choose(self._kinds)()))

    def _other(self, key: str) -> dict[str, str]:
        return {key: self._choose(NAMES)} | self._some(0.5, Namespace=self._choose(self._namespaces) or "default")

    def _intentions(self) -> dict[str, Any]:
        wildcards = [{"Name": "*"}, *([{"Name": "*", "Namespace": "*"}] if len(self._namespaces) > 1 else [])]
        effects = [{"Action": "allow"}] * 3 + [{"Action": "deny"}, {"Permissions": [{"Action": "allow"}]}]
        sides = (self._other("Name"), self._choose(wildcards))[: self._choose((1, 1, 2))]
        sources = [side | self._choose(effects) | self._some(0.05, Audit=True, Peer="west") for side in sides]
        return {"Kind": "service-intentions", "Sources": sources} | self._choose([{}] * 6 + wildcards)

    def _routes(self) -> dict[str, Any]:
        remote = self._some(0.3, Datacenter="dc2", Peer="west")
        return self._choose(
            (
                {"Kind": "service-resolver"} | self._some(0.8, Redirect=self._other("Service")),
                {"Kind": "service-resolver", "Failover": {"*": {"Targets": [self._other("Service") | remote]}}},
                {"Kind": "service-router", "Routes": [{"Destination": self._other("Service")}]},
            )
        )

    def _defaults(self) -> dict[str, Any]:
        protocol = self._choose(("http", "tcp"))
        common = {"Kind": "proxy-defaults", "Name": "global", "Namespace": "", "Config": {"protocol": protocol}}
        own = {"Kind": "service-defaults"} | self._some(0.5, Protocol=protocol, Destination={"Port": 1})
        return self._choose((own, own, own, common))

    def _policy(self) -> dict[str, Any]:
        choose = self._choose
        labels = choose(({"app": choose(NAMES)}, {"version": "1"}))
        selector = self._some(0.3, Labels=labels, Services=[choose(NAMES)], KubernetesNamespace=choose(("*", "shop")))
        fields = self._some(0.15, Ports=[choose(("80", "admin"))], IsFallback=True, DryRun=True)
        fields |= self._some(0.15, DefaultAction=choose(("allow", "deny")), MutualTLS={"Mode": "permissive"})
        if self._random.random() < 0.2:
            selector, fields = selector | {"AllNamespaces": True}, fields | {"Namespace": ""}
        rules = [rule(*self._random.sample(IDENTITIES, choose((1, 1, 2)))) for _ in range(choose((0, 1, 1, 2)))]
        return policy(choose("abcd"), choose(("allow", "allow", "deny", "")), *rules, Selector=selector, **fields)
