"""The rules of a gRPC server, evaluated by the model of Envoy's access control."""

import itertools
import random

import pytest
from envoy.config.rbac.v3 import rbac_pb2
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from mesh import naming
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import unpack
from mesh.envoy.policies.access import access_rules
from mesh.envoy.resource import LISTENER, ROUTES
from mesh.policies.authorization import Authorization, Rule
from mesh.proxyless import servers
from mesh.proxyless.access import grpc_access_rules
from mesh.snapshot.dependencies import Defaults, Entry, Intentions, Roots
from mesh.snapshot.draft import Unavailable
from model.structs.catalog import ServiceRef
from tests.mesh.envoy import rbac_model
from tests.mesh.proxyless.world import SERVER, compose_listener, register_program, translate_listener
from tests.mesh.snapshot.world import TRUST, World

WEB = naming.service_uri(ServiceRef("web"), "dc1", TRUST)
LUA = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "function envoy_on_request(h) end"}
AUTHZ = {"Name": "builtin/ext-authz", "Arguments": {"Config": {"GrpcService": {"Target": {"URI": "127.0.0.1:9"}}}}}
RATE = {"Name": "lictor/rate-limit", "Arguments": {"Requests": 1}}


def defaults(**fields):
    return {"Kind": "service-defaults", "Name": "api", "Protocol": "grpc", **fields}


def policy(key, value, **fields):
    rules = [{"Conditions": [{"Key": key, "Values": [value]}]}]
    return {"Kind": "workload-policy", "Name": "p", "Authorization": {"Action": "deny", "Rules": rules, **fields}}


async def translate(*entries, name=SERVER):
    world = World()
    for entry in (defaults(), *entries):
        await world.write(**entry)
    return await translate_listener(world, await register_program(world, "api"), name)


def allows(result, identity=WEB, **headers):
    (encoded,) = (item for (kind, _), item in result.resources.items() if kind == ROUTES)
    (route,) = RouteConfiguration.FromString(encoded).virtual_hosts[0].routes
    request = rbac_model.Attributes(identity, {":path": "/a/b", ":method": "POST", **headers}, {})
    return rbac_model.is_allowed(unpack(route.typed_per_filter_config[RBAC]).rbac.rules, request)


async def test_the_default_allows_only_callers_of_this_trust_domain():
    result = await translate()
    assert allows(result) and not result.problems
    assert not allows(result, "") and not allows(result, WEB.replace(TRUST, "other.consul"))


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (defaults(EnvoyExtensions=[{"Name": "builtin/lua", "Arguments": LUA}]), "the extension builtin/lua"),
        (defaults(EnvoyExtensions=[AUTHZ]), "the extension builtin/ext-authz"),
        ({"Kind": "workload-policy", "Name": "p", "EnvoyExtensions": [AUTHZ]}, "the extension builtin/ext-authz"),
        (defaults(EnvoyExtensions=[{**RATE, "Required": True}]), "the extension lictor/rate-limit"),
        (policy("request.path", "/x", Action="custom", Extension=AUTHZ), "the authorization service"),
        (policy("request.headers[Grpc-Timeout]", "1S"), "a rule on the header grpc-timeout"),
        (policy("request.headers[key-bin]", "*"), "a rule on the header key-bin"),
        (policy("connection.sni", "x"), "a rule on connection.sni"),
        (policy("remote.ip", "203.0.113.0/24"), "a rule on remote.ip"),
        ({"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}}, "the mesh's TLSMinVersion"),
    ],
)
async def test_what_grpc_cannot_enforce_denies_all_without_a_new_listener(entry, reason):
    result = await translate(entry)
    assert not allows(result)
    assert result.problems[0].startswith(f"all calls are denied: gRPC cannot enforce {reason}")
    assert result.resources[LISTENER, SERVER] == (await translate()).resources[LISTENER, SERVER]


async def test_settings_that_refuse_no_caller_are_only_reported():
    outbound = {"Name": "builtin/lua", "Arguments": {**LUA, "Listener": "outbound"}}
    result = await translate(defaults(EnvoyExtensions=[RATE, outbound], MaxInboundConnections=5))
    assert allows(result)
    assert result.problems == ("the extension lictor/rate-limit has no effect", "max_inbound_connections has no effect")


async def test_rules_too_large_for_a_message_deny_all(monkeypatch):
    monkeypatch.setattr(servers, "MAX_RULES_BYTES", 100)
    assert not allows(await translate())


@pytest.mark.parametrize(("denied", "is_allowed"), [("8080", False), ("50051", False), ("1", True)])
async def test_a_server_at_another_port_also_has_the_rules_of_the_registered_one(denied, is_allowed):
    result = await translate(policy("destination.port", denied), name=SERVER.replace("8080", "50051"))
    assert allows(result) == is_allowed


@pytest.mark.parametrize(("regex", "allows_absent"), [("a|b", False), ("a*", True)])
async def test_an_inverted_condition_takes_an_absent_header_for_an_empty_one(regex, allows_absent):
    permission = {"Action": "deny", "HTTP": {"Header": [{"Name": "Role", "Regex": regex, "Invert": True}]}}
    sources = [{"Name": "web", "Permissions": [permission]}]
    result = await translate({"Kind": "service-intentions", "Name": "api", "Sources": sources})
    assert (allows(result), allows(result, role="a"), allows(result, role="c")) == (allows_absent, True, False)


@pytest.mark.parametrize("refused", [Defaults, Entry, Intentions, Roots])
async def test_there_are_no_rules_while_a_restriction_may_be_missing(refused):
    class Refusing(World):
        async def answer(self, dependency):
            return Unavailable("denied") if isinstance(dependency, refused) else await super().answer(dependency)

    world = Refusing()
    assert await compose_listener(world, await register_program(world, "api"), SERVER) is None


def test_intentions_decide_as_in_envoy():
    chance, names, namespaces = random.Random(1), ("web", "b/web", "svc", "*"), ("default", "svc", "de", "*")
    sides = [side for side in itertools.product(names, namespaces) if side[1] != "*" or side[0] == "*"]
    callers = [naming.service_uri(ServiceRef(*side), "dc2", TRUST) for side in sides if "*" not in side]
    callers.append(naming.AgentIdentity(TRUST, "dc1", "a/svc/web").uri)
    for _ in range(100):
        chosen = sorted(chance.sample(sides, 4), key=lambda side: side.count("*"))
        rules = tuple(Rule(name, action=chance.choice(("allow", "deny")), source_ns=place) for name, place in chosen)
        authorization = Authorization("api", TRUST, rules, chance.random() < 0.5, has_namespaces=True)
        both = rbac_pb2.RBAC(**grpc_access_rules([authorization])), access_rules(authorization, http=True)
        for caller in callers:
            request = rbac_model.Attributes(caller, {}, {}, (naming.account_uri("svc", "web"),))
            assert len({rbac_model.is_allowed(item, request) for item in both}) == 1, (caller, rules)


@pytest.mark.parametrize(
    ("version", "is_faulty"), [("C-core 44.0.0 Python 1.67.1", True), ("C-core 44.1.1 Python 1.68.1", False)]
)
async def test_a_library_that_inverts_ignore_case_gets_the_same_rules_as_expressions(version, is_faulty):
    paths = {"/admin": "deny", "/Admin": "allow", "/a.b": "allow", "/": "deny"}
    permissions = [{"Action": action, "HTTP": {"PathPrefix": path}} for path, action in paths.items()]
    world = World()
    await world.write(**defaults())
    await world.write(Kind="service-intentions", Name="api", Sources=[{"Name": "web", "Permissions": permissions}])
    snapshot = await compose_listener(world, await register_program(world, "api"), SERVER)
    address = servers.GrpcServerAddress(SERVER, "0.0.0.0", 8080, f"gRPC C-core linux Python {version}")
    result = servers.translate_server(address, snapshot)
    assert [path for path in ("/Admin/x", "/a.b/x", "/A.B/x", "/aXb/x") if allows(result, **{":path": path})] == [
        "/a.b/x"
    ]
    (route,) = RouteConfiguration.FromString(result.resources[ROUTES, SERVER]).virtual_hosts[0].routes
    text = str(unpack(route.typed_per_filter_config[RBAC]))
    assert any(f"{kind}:" in text for kind in ("exact", "prefix", "suffix", "ignore_case")) != is_faulty
