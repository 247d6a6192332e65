"""Consul applies seeded random writes; lictor must get the same state from its log and from its snapshots.

Needs a real Consul, which the environment variable CONSUL names. `LICTOR_LOG_SEEDS=20` tries more logs.
"""

import json
import os
import random
import uuid
from collections import Counter

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.process import LICTOR
from tests.support.tools import need_consul
from tests.system.drop_in.lab import Lab, acl_settings

pytestmark = pytest.mark.timeout(300)
GROUPS = 25
"""Each group of writes has its own names, so that later writes cannot hide a difference."""
KINDS = ("service-intentions", "service-defaults", "service-resolver", "terminating-gateway")
LISTS = (
    *("acl/tokens", "acl/policies", "acl/roles", "acl/binding-rules", "session/list", "query", "kv/?recurse"),
    *("catalog/nodes", "health/state/any", *(f"config/{kind}" for kind in KINDS)),
    "config/proxy-defaults",
    *("config/service-splitter", "config/service-router", "config/ingress-gateway", "config/exported-services"),
)


class Writer:
    """Writes a few rows again and again, with names and IDs in varying case. Consul refuses many of the writes."""

    def __init__(self, server, seed, group):
        self.server = server
        self.group = group
        self.random = random.Random(f"{seed}/{group}")
        self.choice = self.random.choice
        self.uuids = [str(uuid.UUID(int=self.random.getrandbits(128))) for _ in range(3)]

    def vary(self, text):
        return self.choice((text, text, text.upper()))

    def name(self):
        return self.vary(f"{self.choice('aab')}{self.group}")

    def node(self):
        return {"Node": self.name(), "ID": self.vary(self.choice(["", *self.uuids])), "Address": "127.0.0.2"}

    def service_id(self):
        """Only services without checks vary: Consul may fail to remove one that its check spells differently."""
        return self.name().lower() if self.group % 2 else self.name()

    def service(self):
        meta = {self.choice(("version", "version", "tier", "tier", "consul-reserved")): "1"}
        return {"ID": self.service_id(), "Service": "web", "Meta": meta, "Weights": {"Passing": self.choice((0, 2))}}

    def check(self, node):
        return {
            "Node": node,
            "CheckID": self.name(),
            "Name": "check",
            "ServiceID": self.choice(("", self.service_id())) if self.group % 2 else "",
            "Status": self.choice(("passing", "critical")),
        }

    def send_some(self, count, list_writes):
        for _ in range(count):
            self.server.send(*self.choice(list_writes()))

    def write_catalog(self):
        def list_writes():
            node, verb = self.node(), self.choice(("set", "set", "set", "cas", "get", "delete"))
            name, service, check = node["Node"], self.service(), self.check(node["Node"])
            ops = [
                {"Node": {"Verb": verb, "Node": node}},
                {"Service": {"Verb": verb, "Node": name, "Service": service}},
                {"Check": {"Verb": verb, "Check": check}},
            ]
            return [
                ("PUT", "catalog/register", node | {"Service": service}),
                ("PUT", "catalog/register", node | {"Service": service, "Check": check}),
                ("PUT", "catalog/register", node | {"Check": check, "SkipNodeUpdate": True}),
                ("PUT", "catalog/deregister", {"Node": name, self.choice(("ServiceID", "CheckID")): self.name()}),
                ("PUT", "txn", self.random.sample(ops, self.choice((1, 2, 3)))),
                ("PUT", "session/create", {"Node": name, "NodeChecks": [self.name()]}),
            ]

        self.send_some(14, list_writes)

    def write_acls(self):
        policy, role = (self.server.put(f"acl/{kind}", {"Name": self.name()})["ID"] for kind in ("policy", "role"))
        binding = {"AuthMethod": "logins", "BindType": "service"}
        rule = self.server.put("acl/binding-rule", {**binding, "BindName": "web"})["ID"]

        def list_writes():
            accessor, policies = self.vary(self.choice(self.uuids[:2])), {"Policies": [{"ID": self.vary(policy)}]}
            links = self.choice((policies, {"Roles": [{"ID": self.vary(role)}]}))
            return [
                *[("PUT", "acl/token", {"AccessorID": accessor, **links})] * 3,
                ("PUT", f"acl/token/{accessor}", links),
                ("PUT", f"acl/policy/{self.vary(policy)}", {"Name": self.name(), "Rules": 'operator = "deny"'}),
                ("PUT", f"acl/role/{self.vary(role)}", {"Name": self.name(), **policies}),
                (self.choice(("PUT", "DELETE")), f"acl/binding-rule/{self.vary(rule)}", {**binding, "BindName": "db"}),
                ("DELETE", f"acl/token/{accessor}"),
                ("DELETE", self.choice((f"acl/policy/{self.vary(policy)}", f"acl/role/{self.vary(role)}"))),
            ]

        self.send_some(10, list_writes)

    def write_sessions(self):
        created = {"LockDelay": "0s", "NodeChecks": [], "Behavior": self.choice(("release", "delete"))}
        session_id = self.server.put("session/create", created)["ID"]
        session = self.vary(session_id)
        query_id = self.server.call("POST", "query", {"Name": self.name(), "Service": {"Service": "web"}})["ID"]

        def list_writes():
            query, key = f"query/{self.vary(query_id)}", self.name()
            verb = self.choice(("set", "cas", "lock", "unlock", "delete-cas"))
            return [
                ("PUT", f"kv/{key}?{self.choice(('acquire', 'acquire', 'release'))}={session}", b"held"),
                ("PUT", f"kv/{key}", b"plain"),
                ("PUT", "txn", [{"KV": {"Verb": verb, "Key": key, "Session": session}}]),
                ("PUT", query, {"Name": self.name(), "Session": session, "Service": {"Service": "db"}}),
                self.choice((("PUT", f"session/destroy/{self.vary(session_id)}"), ("DELETE", query))),
            ]

        self.send_some(6, list_writes)

    def write_with_index(self):
        """Consul's leader writes the status of a gateway in between."""
        name = f"gateway{self.group}"
        for port in (8080, 8081, 8082):
            stored = self.server.send("GET", f"config/api-gateway/{name}")
            index = json.loads(stored.text)["ModifyIndex"] if stored.status == 200 else 0
            listeners = [{"Name": "web", "Port": port, "Protocol": "http"}]
            self.server.send(
                "PUT", f"config?cas={index}", {"Kind": "api-gateway", "Name": name, "Listeners": listeners}
            )

    def write_entries(self):
        pair = {"SourceName": self.name(), "DestinationName": self.name()}
        legacy_id = self.server.call("POST", "connect/intentions", {**pair, "Action": "allow"})["ID"]

        def list_writes():
            action = {"Action": self.choice(("allow", "deny"))}
            contents = (
                {"Sources": [{"Name": self.name(), **action}]},
                {"Protocol": self.choice(("tcp", "http"))},
                {"ConnectTimeout": self.choice(("1s", "2s"))},
                {"Services": [{"Name": self.name()}]},
            )
            kind, fields = self.choice(list(zip(KINDS, contents, strict=True)))
            exact = f"connect/intentions/exact?source={self.name()}&destination={self.name()}"
            by_id = f"connect/intentions/{self.vary(legacy_id)}"
            return [
                *[("PUT", self.choice(("config", "config?cas=0")), {"Kind": kind, "Name": self.name(), **fields})] * 3,
                ("DELETE", f"config/{kind}/{self.name()}"),
                ("POST", "connect/intentions", {"SourceName": self.name(), "DestinationName": self.name(), **action}),
                self.choice((("PUT", exact, action), ("DELETE", exact))),
                self.choice((("PUT", by_id, pair | action), ("DELETE", by_id))),
            ]

        self.send_some(10, list_writes)

    def write_routing(self):
        """Consul compares an entry with the others only when it applies the command."""

        def name():
            return f"routed{self.group}{self.choice('xyz')}"

        def list_writes():
            protocol, target = self.choice(("tcp", "http", "http", "grpc")), {"Service": name()}
            subset = target | {"ServiceSubset": self.choice(("", "v1"))}
            permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
            parents, services = [{"Kind": "api-gateway", "Name": f"gateway{self.group}"}], [{"Name": name()}]
            entries = [
                *[("service-defaults", {"Protocol": protocol})] * 3,
                ("service-defaults", {}),
                ("service-resolver", {"Redirect": subset}),
                ("service-resolver", {"Redirect": target | self.choice(({"Datacenter": "dc2"}, {"Peer": "far"}))}),
                ("service-resolver", {"Subsets": {"v1": {}}, "DefaultSubset": self.choice(("", "v1"))}),
                ("service-resolver", {"Failover": {"*": {"Targets": [target | {"Peer": "far"}]}}}),
                ("service-resolver", {"Failover": {"*": self.choice((subset, {"Datacenters": ["dc2"]}))}}),
                ("service-splitter", {"Splits": [{"Weight": 100, **subset}]}),
                ("service-router", {"Routes": [{"Destination": subset}]}),
                ("service-intentions", {"Sources": [{"Name": "web", "Permissions": permissions}]}),
                ("ingress-gateway", {"Listeners": [{"Port": 80, "Protocol": protocol, "Services": services}]}),
                ("http-route", {"Parents": parents, "Rules": [{"Services": services}]}),
            ]
            exports = {"Services": [{"Name": self.choice((name(), name(), "*")), "Consumers": [{"Peer": "far"}]}]}
            return [
                *(("PUT", "config", {"Kind": kind, "Name": name(), **fields}) for kind, fields in entries),
                ("PUT", "config", {"Kind": "exported-services", "Name": "default", **exports}),
                *[("DELETE", f"config/{self.choice(entries)[0]}/{name()}")] * 2,
            ]

        self.send_some(16, list_writes)


def create_key():
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


def normalize(value):
    """`ModifyIndex` stays, because a later check-and-set in the log depends on it."""
    if isinstance(value, dict):
        ignored = ("CreateIndex", "Hash")
        return {name: normalize(item) for name, item in value.items() if item and name not in ignored}
    return list(map(normalize, value)) if isinstance(value, list) else value


def read_rows(server):
    """Return a line for each row. It is in lower case, as a row may keep another of the spellings that were written."""
    rows = [(path, row) for path in LISTS for row in server.get(path)]
    rows += [(row["Name"], row["Listeners"][0]["Port"]) for row in server.get("config/api-gateway")]
    rows += [(row["Name"], row["Rules"][0]["Services"][0]["Name"]) for row in server.get("config/http-route")]
    for node in server.get("catalog/nodes"):
        services = server.get(f"catalog/node-services/{node['Node']}")["Services"] or ()
        rows += [(node["Node"], service) for service in services]
    lines = (f"{place} {json.dumps(normalize(row), sort_keys=True)}".lower() for place, row in rows)
    own_node = server.settings["node_name"]
    return sorted(line for line in lines if own_node not in line or line.startswith("session"))


@pytest.mark.parametrize("seed", range(int(os.environ.get("LICTOR_LOG_SEEDS", "2"))))
@pytest.mark.parametrize("source", ["log", "snapshot", "archive"])
def test_lictor_gets_the_state_of_consul(source, seed, tmp_path):
    with Lab(need_consul(), tmp_path) as lab:
        server = lab.start_server(acl=acl_settings())
        server.put(
            "acl/auth-method", {"Name": "logins", "Type": "jwt", "Config": {"JWTValidationPubKeys": [create_key()]}}
        )
        server.write_entry("proxy-defaults", "global", Config={"protocol": "http" if seed % 2 else "tcp"})
        for group in range(GROUPS):
            writer = Writer(server, seed, group)
            writer.write_with_index()
            writer.write_catalog()
            writer.write_acls()
            writer.write_sessions()
            writer.write_entries()
            writer.write_routing()
            server.send("PUT", "config", server.get("config/proxy-defaults/global") | {"Meta": {"group": str(group)}})
        expected = read_rows(server)
        archive = str(tmp_path / "consul.snap")
        if source != "log":  # This also leaves a snapshot in the data directory.
            assert server.cli("snapshot", "save", archive).returncode == 0
        server.program = (LICTOR,)
        server.restart(use_consul_data=True)
        if source == "archive":
            assert server.cli("snapshot", "restore", archive).returncode == 0
        actual = read_rows(server)
        server.until(lambda: server.get("operator/feature/strict-intentions")["EffectiveEnabled"])
    missing, surplus = Counter(expected) - Counter(actual), Counter(actual) - Counter(expected)
    report = [f"{line} (Consul)" for line in missing] + [f"{line} (lictor)" for line in surplus]
    assert not report, "\n".join(sorted(report))
