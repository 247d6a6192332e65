"""`upgrade check` lists the notes that concern a cluster, and no others."""

import io
import json
import re

import pytest

from agent.cli.commands.upgrade.check import NOTES
from agent.cli.commands.upgrade.inventory import Inventory
from agent.cli.run import run
from model.commands import CommandType
from model.compat.log_formats import CURRENT_FORMAT
from model.go.json import decode_json
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import ACLAuthMethod, ACLLink, ACLPolicy, ACLServiceIdentity, ACLToken
from model.structs.catalog_rpc import RegisterRequest
from model.structs.operator import SystemMetadataEntry
from model.structs.peering import Peering
from model.structs.queries import PreparedQuery
from server.snapshot_archive import ArchiveMeta, write_archive
from tests.server.state.helpers import Machine
from tests.support.tools import ROOT

ALL = [note for notes in NOTES.values() for note in notes]
CHANGELOG = (ROOT / "CHANGELOG.md").read_text()
JWT = {"Providers": [{"Name": "okta"}]}
INVERTED = {"Header": [{"Name": "a", "Exact": "b", "Invert": True}]}
AUTHZ = {"Name": "builtin/ext-authz", "Required": True}
SDS = {"SDS": {"ClusterName": "a", "CertResource": "b"}}


def entry(kind, name="web", **fields):
    return parse_entry({"Kind": kind, "Name": name, **fields})


def intentions(*permissions):
    return entry("service-intentions", Sources=[{"Name": "a", "Permissions": list(permissions)}])


def route(name, path):
    return entry("http-route", name, Parents=[{"Name": "edge"}], Rules=[{"Matches": [{"Path": {"Value": path}}]}])


def exports(*services):
    rows = [{"Name": name, "Consumers": [{"Peer": peer}]} for name, peer in services]
    return entry("exported-services", "default", Services=rows)


def instance(name="web", check=None, **fields):
    body = {"Node": "n", "Address": "10.0.0.1", "Service": {"ID": name, "Service": name, **fields}}
    checks = [{"Node": "n", "CheckID": "c", "ServiceID": name, **check}] if check else []
    return decode_json(RegisterRequest, json.dumps(body | {"Checks": checks}).encode())


def sidecar(meta=None, **proxy):
    return instance("web-proxy", Kind="connect-proxy", Meta=meta, Proxy={"DestinationServiceName": "web", **proxy})


def query(**service):
    body = {"ID": "1", "Name": "q", "Template": {"Type": "name_prefix_match"}, "Service": service}
    return decode_json(PreparedQuery, json.dumps(body).encode())


def fill(rows):
    machine = Machine()
    store = machine.store
    tables = {
        ACLPolicy: store.acl.policies,
        ACLToken: store.acl.tokens,
        ACLAuthMethod: store.acl.methods,
        PreparedQuery: store.queries.rows,
        Peering: store.peerings.rows,
        SystemMetadataEntry: store.metadata.rows,
    }
    for row in rows:
        if isinstance(row, RegisterRequest):
            machine.apply(CommandType.REGISTER, row)
        else:
            tables.get(type(row), store.config_entries.rows).put(row)
            store.journal.commit()
    return machine


def list_concerns(rows, settings=None):
    cluster = Inventory(fill(rows).store, {"NodeName": "n", **(settings or {})}, ["dc1", "dc2"])
    return {note.quote: names for note in ALL if note.find and (names := sorted(set(note.find(cluster))))}


CLOSED = entry("workload-policy", "closed", Egress={"OutboundPolicy": "registry-only"})
TWICE = [ACLServiceIdentity(service_name="web", datacenters=names) for names in (None, ["dc2"])]
CASES = [
    (
        "An `Egress` without",
        [
            CLOSED,
            entry("workload-policy", "narrow", Selector={"Services": ["web"]}, Egress={"Hosts": ["./api"]}),
            sidecar(Mode="transparent"),
        ],
        "narrow",
    ),
    ("A `jwt-provider` that", [entry("workload-policy", JWTProviders=["okta"])], "workload-policy/web"),
    (
        "Setting the header",
        [entry("service-router", Routes=[{"Destination": {"RequestHeaders": {"Set": {"Host": "a"}}}}])],
        "service-router/web",
    ),
    ("Programs in transparent Pods", [sidecar({"pod-uid": "1"}, Mode="transparent")], "web-proxy"),
    ("A session cookie", [entry("service-resolver", LoadBalancer={"HashPolicies": [{"Field": "cookie"}]})], "web"),
    ("Script checks from", [instance(check={"Type": "script"})], "service web"),
    ("A check without `timeout`", [instance(check={"Type": "tcp", "Interval": "1s"})], "service web"),
    ("An alias of another", [instance(check={"Type": "alias"})], "service web"),
    ("A rule without a name", [ACLPolicy(id="1", name="p", rules='key_prefix { policy = "read" }')], "policy p"),
    ("A rule without a name", [ACLPolicy(id="1", name="p", rules='operator = "Write"')], "policy p"),
    (
        "Give agents' tokens",
        [
            ACLPolicy(id="1", name="p", rules='node "n" { policy = "write" }'),
            ACLToken(accessor_id="t", secret_id="s", policies=[ACLLink(id="1")]),
            sidecar(),
        ],
        "token t",
    ),
    ("An identity that", [ACLToken(accessor_id="t", secret_id="s", service_identities=TWICE)], "token t"),
    ("`BoundAudiences", [ACLAuthMethod(name="m", config={"BoundAudiences": ""})], "auth method m"),
    ("In a prepared query's template", [query(Service="$$")], "query q"),
    ("A prepared query with", [query(Peer="east", Failover={"NearestN": 1})], "query q"),
    ("A required extension", [entry("proxy-defaults", "global", EnvoyExtensions=[AUTHZ])], "proxy-defaults/global"),
    ("`ext-authz` is asked", [sidecar(EnvoyExtensions=[AUTHZ])], "web-proxy"),
    (
        "A `Timeout` of `0s`",
        [
            sidecar(
                EnvoyExtensions=[
                    AUTHZ
                    | {"Arguments": {"Config": {"GrpcService": {"Target": {"URI": "localhost:1", "Timeout": "0s"}}}}}
                ]
            )
        ],
        "web-proxy",
    ),
    (
        "A short `RequestTimeout`",
        [
            entry("service-resolver", RequestTimeout="3s"),
            entry("service-splitter", Splits=[{"Weight": 50}, {"Weight": 50, "Service": "b"}]),
        ],
        "service-splitter/web",
    ),
    ("An inverted header", [entry("service-router", Routes=[{"Match": {"HTTP": INVERTED}}])], "service-router/web"),
    ("An inverted header", [intentions({"Action": "allow", "HTTP": INVERTED})], "service-intentions/web"),
    ("API gateways [prefer", [route("a", "/"), route("b", "/b")], "http-route/b"),
    ("Exposed paths and", [sidecar(Config={"bind_address": "0.0.0.0"}, Expose={"Checks": True})], "web-proxy"),
    (
        "A gateway with `-register`",
        [instance("g", Kind="mesh-gateway", TaggedAddresses={"wan": {"Address": "10.1.0.1"}})],
        "service g",
    ),
    (
        "The `MeshGateway` of",
        [entry("service-defaults", UpstreamConfig={"Overrides": [{"Name": "a", "MeshGateway": {"Mode": "local"}}]})],
        "web",
    ),
    (
        "Settings are [merged",
        [entry("proxy-defaults", "global", AccessLogs={"Enabled": True}), sidecar(AccessLogs={"Path": "/a"})],
        "web-proxy",
    ),
    ("Writing or deleting", [entry("service-defaults"), entry("service-defaults", "Web")], "service-defaults/Web"),
    ("a permission of `Service", [intentions({"Action": "allow", "HTTP": {"Methods": []}})], "web"),
    (
        "a request that lacks only",
        [intentions({"Action": "allow", "JWT": JWT}, {"Action": "allow", "HTTP": {"PathPrefix": "/"}})],
        "web",
    ),
    (
        "At an ingress gateway",
        [entry("ingress-gateway", Listeners=[{"Port": 1, "Services": [{"Name": "a", "TLS": SDS}]}])],
        "ingress-gateway/web",
    ),
    ("Some calls that", [entry("service-defaults", Destination={"Addresses": ["a"], "Port": 1}), instance()], "web"),
    (
        "An API gateway's only",
        [entry("api-gateway", Listeners=[{"Port": 1, "Hostname": "a", "TLS": {"Certificates": [{"Name": "a"}]}}])],
        "web",
    ),
    (
        "A terminating gateway calls",
        [entry("terminating-gateway", Services=[{"Name": "db"}])],
        "terminating-gateway/web",
    ),
    ("An export by name", [exports(("*", "east"), ("db", "west"))], "service db"),
    (
        "A peer's connections",
        [exports(("web", "east")), entry("service-resolver", DefaultSubset="v1")],
        "service-resolver/web",
    ),
    ("Peers get more", [Peering(id="1", name="east")], "peer east"),
]


@pytest.mark.parametrize(("quote", "rows", "name"), CASES, ids=[case[0] for case in CASES])
def test_a_note_names_what_it_concerns(quote, rows, name):
    assert [names for key, names in list_concerns(rows).items() if key.startswith(quote) and name in " ".join(names)]


def test_the_settings_of_the_agent_are_checked():
    settings = {
        "TLS": {"InternalRPC": {"CAFile": "a", "CAPath": "b", "VerifyServerHostname": True}},
        "Watches": [{"type": "event"}, {"type": "key", "key": "a//b"}],
        "PrimaryDatacenter": "",
        "Checks": [{"FailuresBeforeCritical": 3}],
    }
    concerns = list_concerns([ACLToken(accessor_id="t", secret_id="s", local=True)], settings)
    assert sorted(concerns.values()) == [["agent n"]] * 5 + [["token t"]]


def test_an_ordinary_mesh_is_concerned_by_nothing():
    rows = [
        *(CLOSED, sidecar(), instance(check={"Type": "http", "Interval": "10s"}), route("a", "/a"), query(Service="a")),
        entry("service-defaults", Protocol="http"),
        entry("service-resolver", ConnectTimeout="1s"),
        intentions({"Action": "deny", "HTTP": INVERTED}, {"Action": "allow", "HTTP": {"PathPrefix": "/"}}),
        exports(("*", "east"), ("db", "east")),
        ACLPolicy(id="1", name="p", rules='key_prefix "" { policy = "read" }'),
    ]
    assert list_concerns(rows) == {}


def test_the_notes_are_those_of_the_changelog():
    releases = re.split(r"^## \[", CHANGELOG, flags=re.MULTILINE)[1:]
    for notes, text in zip(reversed(NOTES.values()), releases, strict=False):
        assert [note.quote for note in notes if note.quote not in text] == []
        sections = "".join(re.findall(r"^### Upgrading.*?(?=^### [^U])", text, re.MULTILINE | re.DOTALL))
        important = [line for line in sections.splitlines() if line.startswith("- **")]
        assert important and [line for line in important if not any(note.quote in line for note in notes)] == []


@pytest.fixture
def check(tmp_path, capsys):
    def check_snapshot(rows, *flags):
        write_archive(archive := io.BytesIO(), ArchiveMeta(1, 1, 0), fill(rows).fsm.export_archive())
        (tmp_path / "a.snap").write_bytes(archive.getvalue())
        code = run(["upgrade", "check", f"-snapshot={tmp_path / 'a.snap'}", *flags])
        return code, "".join(capsys.readouterr())

    return check_snapshot


def test_only_the_releases_that_are_passed_count(check):
    rows = [entry("workload-policy", JWTProviders=["okta"])]
    code, output = check(rows, "-from=0.7.0")
    assert code == 2 and "0.8: The built-in proxy refuses" in output and "workload-policy/web" in output
    code, output = check(rows, "-from=0.8")
    assert code == 0 and "No upgrade note concerns" in output and "bind_addr" not in output
    assert "bind_addr" in check(rows, "-from=0.8", "-all")[1]
    assert json.loads(check(rows, "-from=0.6", "-format=json")[1])["Unchecked"]
    assert check(rows)[0] == check(rows, "-from=new")[0] == check(rows, "-from=1.16")[0] == 1


def test_what_prevents_a_return_is_named(check):
    assert check([], "-back")[0] == 0
    used = SystemMetadataEntry(key=f"lictor-format/{CURRENT_FORMAT}/new things", value="1.0")
    code, output = check([used, SystemMetadataEntry(key="lictor-feature-defaults", value="strict-intentions")], "-back")
    assert code == 2 and "new things: have been written" in output and "gate strict-intentions" in output
    code, output = check([SystemMetadataEntry(key=f"lictor-format/{CURRENT_FORMAT + 1}/a", value="7.0")], "-back")
    assert code == 1 and "need lictor 7.0 or later" in output


def test_only_the_templates_that_are_still_stored_prevent_a_return_to_0_8(check):
    used = SystemMetadataEntry(key=f"lictor-format/{CURRENT_FORMAT}/templates", value="0.9")
    assert check([used, query(Service="a")], "-back")[0] == 0
    code, output = check([used, query(Service='${1 == 1 ? "a" : "b"}')], "-back")
    assert code == 2 and "query q: has a template with operators" in output


def test_a_return_that_opens_access_is_announced(check):
    code, output = check([ACLPolicy(id="1", name="p", rules='key { policy = "read" }')], "-back")
    assert code == 2 and "allows more" in output and re.search("policy p: .* A rule without a name", output)
