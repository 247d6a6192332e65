"""Lists as claims, and providers without an issuer, gain no allowance and escape no denial."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2

from mesh.dialects import DIALECT, KUBERNETES, with_kubernetes_dialect
from mesh.envoy.policies.access import access_rules
from mesh.envoy.resource import FILTER
from mesh.envoy.translate import translate_snapshot
from mesh.policies.calls import CallFacts
from model.feature_gates import STRICT_INTENTIONS
from model.structs.catalog import ServiceRef
from tests.mesh.envoy.issuer import issuer
from tests.mesh.snapshot.world import World

TOKEN = {"Providers": [{"Name": "login", "VerifyClaims": [{"Path": ["role"], "Value": "admin"}]}]}


async def write_permission(action, issuer_name, meta=None):
    world = World()
    await world.server.call("Operator.FeatureGateSet", name=STRICT_INTENTIONS, enabled=True)
    world.default_allow = action == "deny"
    await world.write(**{**issuer("login")[0], "Issuer": issuer_name})
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    permission = {"Action": action, "HTTP": {"PathPrefix": "/admin"}, "JWT": TOKEN}
    sources = [{"Name": "client", "Permissions": [permission]}]
    await world.write(Kind="service-intentions", Name="web", Sources=sources, Meta=meta)
    return world


@pytest.mark.parametrize(
    ("action", "issuer_name", "meta", "matchers"),
    [
        ("allow", "login", None, ["string_match"]),
        ("allow", "", None, []),
        ("allow", "", {DIALECT: KUBERNETES}, ["string_match", "list_match"]),
        ("deny", "", None, ["string_match", "list_match"]),
    ],
)
async def test_only_consuls_allowances_are_exact(action, issuer_name, meta, matchers):
    world = await write_permission(action, issuer_name, meta)
    (table,) = (await world.compose(await world.sidecar("web"))).routes
    text = str(access_rules(table.authorization, http=True))
    assert ['"admin"' in text, "list_match" in text] == ["string_match" in matchers, "list_match" in matchers]


async def test_an_upgraded_datacenter_still_allows_lists_from_any_issuer():
    world = await write_permission("allow", "")
    await world.server.call("Operator.FeatureGateSet", name=STRICT_INTENTIONS, enabled=False)
    (table,) = (await world.compose(await world.sidecar("web"))).routes
    assert "list_match" in str(access_rules(table.authorization, http=True))


async def test_translated_intentions_with_claims_get_the_dialect():
    world = await write_permission("allow", "login")
    entry, _ = world.server.store.config_entries.get("service-intentions", "web")
    assert with_kubernetes_dialect(entry).meta == {DIALECT: KUBERNETES}


@pytest.mark.parametrize("is_exact", [True, False])
@pytest.mark.parametrize("action", ["allow", "deny"])
async def test_after_an_upgrade_a_denial_for_a_token_leaves_other_requests_to_later_permissions(action, is_exact):
    world = await write_permission("allow", "login")
    await world.server.call("Operator.FeatureGateSet", name=STRICT_INTENTIONS, enabled=is_exact)
    everything = {"HTTP": {"PathPrefix": "/"}}
    permissions = [{"Action": action, "JWT": TOKEN, **everything}, {"Action": "allow", **everything}]
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Permissions": permissions}])
    (table,) = (await world.compose(await world.sidecar("web"))).routes
    assert table.authorization.rules[0].permissions[0].is_final == (is_exact or action == "allow")


@pytest.mark.parametrize(("is_exact", "wanted", "sent"), [(True, 90, 60), (True, 20, 20), (False, 90, 90)])
async def test_after_an_upgrade_tokens_may_still_be_more_than_a_minute_late(is_exact, wanted, sent):
    world = await write_permission("allow", "login")
    await world.server.call("Operator.FeatureGateSet", name=STRICT_INTENTIONS, enabled=is_exact)
    await world.write(**issuer("login")[0], ClockSkewSeconds=wanted)
    (resource,) = translate_snapshot(await world.compose(await world.sidecar("web")))[FILTER].values()
    assert config_pb2.JwtProvider(clock_skew_seconds=sent).SerializeToString() in resource.encoded


@pytest.mark.parametrize(
    ("is_exact", "default_allow", "expected"),
    [(True, True, [False, True, True]), (False, True, [True] * 3), (True, False, [True] * 3)],
)
async def test_where_the_default_allows_a_callers_denial_for_all_services_holds(is_exact, default_allow, expected):
    world = World()
    world.default_allow = default_allow
    await world.server.call("Operator.FeatureGateSet", name=STRICT_INTENTIONS, enabled=is_exact)
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    for name, action, callers in (("web", "allow", ("*", "named")), ("*", "deny", ("banned", "named"))):
        sources = [{"Name": caller, "Action": action} for caller in callers]
        await world.write(Kind="service-intentions", Name=name, Sources=sources)
    (table,) = (await world.compose(await world.sidecar("web"))).routes
    callers = (CallFacts(ServiceRef(name)) for name in ("banned", "named", "other"))
    assert [caller.decide(table.authorization).is_allowed for caller in callers] == expected
