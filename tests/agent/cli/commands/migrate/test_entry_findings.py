"""`migrate check`: entries whose calls change with the move. The statuses are those that Consul 1.16.4 reports."""

import pytest

from agent.cli.commands.migrate.entry_findings import check_calls
from agent.cli.commands.migrate.findings import DIFFERS, MUST, allows_by_default

DEFAULTS = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    *(
        {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
        for name, protocol in {"web": "http", "rpc": "grpc", "db": "tcp", "heir": ""}.items()
    ),
]
TOKEN = {"Providers": [{"Name": "login"}]}
ALLOWED = {"Name": "shop", "Action": "allow"}


def list_levels(entry, default_allow=False):
    findings = check_calls([*DEFAULTS, {"Kind": "unknown"}, entry], default_allow, lambda name: [])
    return [finding.level for finding in findings]


@pytest.mark.parametrize(
    ("services", "status", "expected"),
    [
        (["web"], "True", []),
        (["db"], "False", []),
        (["rpc"], "False", [MUST]),
        (["heir"], "False", [MUST]),
        (["db", "web"], "True", [MUST]),
    ],
)
def test_a_route_is_named_if_only_one_program_accepts_it(services, status, expected):
    route = {
        "Kind": "http-route",
        "Name": "route",
        "Rules": [{"Services": [{"Name": name} for name in services]}],
        "Status": {"Conditions": [{"Type": "Accepted", "Status": status}]},
    }
    assert list_levels(route) == expected


@pytest.mark.parametrize(
    ("protocol", "name", "expected"), [("http", "*", [MUST]), ("grpc", "*", []), ("http", "web", [])]
)
def test_a_wildcard_is_named_if_it_gains_a_service(protocol, name, expected):
    listener = {"Port": 80, "Protocol": protocol, "Services": [{"Name": name}]}
    assert list_levels({"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]}) == expected


@pytest.mark.parametrize(
    ("name", "fields", "default_allow", "expected"),
    [
        ("web", {"Sources": [ALLOWED]}, True, []),
        ("web", {"Sources": [ALLOWED], "JWT": TOKEN}, False, []),
        ("web", {"Sources": [ALLOWED], "JWT": TOKEN}, True, [DIFFERS]),
        ("web", {"Sources": [ALLOWED, {"Name": "*", "Action": "deny"}], "JWT": TOKEN}, True, []),
        ("db", {"Sources": [ALLOWED], "JWT": TOKEN}, False, [MUST]),
    ],
)
def test_a_token_is_named_if_only_lictor_demands_it(name, fields, default_allow, expected):
    assert list_levels({"Kind": "service-intentions", "Name": name, **fields}, default_allow) == expected


@pytest.mark.parametrize(
    ("defaults", "name", "expected"),
    [(DEFAULTS, "web", ": web"), (DEFAULTS, "*", ": db, web"), ([], "*", ": web, those without a protocol")],
)
def test_a_wildcard_and_a_sidecars_own_protocol_make_tcp_services(defaults, name, expected):
    entry = {"Kind": "service-intentions", "Name": name, "Sources": [ALLOWED], "JWT": TOKEN}
    proxies = [{}, {"DestinationServiceName": "web", "Config": {"Protocol": "tcp"}}]
    (finding,) = check_calls([*defaults, entry], False, lambda name: proxies)
    assert (finding.level, finding.text.endswith(expected)) == (MUST, True)


def test_the_token_of_a_permission_is_named_too():
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}, "JWT": TOKEN}
    entry = {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "shop", "Permissions": [permission]}]}
    assert list_levels(entry, default_allow=True) == [DIFFERS]


def test_only_enabled_acls_deny_by_default():
    denying = {"ACLResolverSettings": {"ACLDefaultPolicy": "deny"}}
    settings = [{}, denying, {"ACLsEnabled": True}, denying | {"ACLsEnabled": True}]
    assert [allows_by_default({"DebugConfig": item}) for item in settings] == [True, True, True, False]
