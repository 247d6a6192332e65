"""Intentions in audit mode in snapshots: beside the enforced rules, wherever those are derived."""

import msgspec
import pytest

from mesh.policies.authorization import Authorization, Rule
from mesh.policies.rules import for_plain_callers
from mesh.snapshot.parts import TcpProxy
from mesh.snapshot.pod.intentions import inherit, share_port
from tests.mesh.snapshot.world import World, listener

DENIAL = Rule("*", "web", action="deny")
WEB = Authorization("web", "mesh.consul", audit_rules=(DENIAL,))


async def test_they_change_nothing_else_in_a_snapshot() -> None:
    world = World()
    proxy = await world.sidecar("web")
    before = await world.compose(proxy)
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "*", "Action": "deny", "Audit": True}])
    (old,), (new,) = (listener(snapshot, "public").chains for snapshot in (before, await world.compose(proxy)))
    assert isinstance(new.proxy, TcpProxy) and isinstance(old.proxy, TcpProxy) and old.proxy.authorization
    assert new.proxy.authorization == msgspec.structs.replace(old.proxy.authorization, audit_rules=(DENIAL,))


def test_a_pods_further_service_audits_what_it_would_inherit() -> None:
    canary = Authorization("canary", "mesh.consul")
    for derived in (inherit(canary, WEB), share_port(canary, WEB, [WEB])):
        assert (derived.rules, derived.audit_rules) == ((), (Rule("*", "canary", action="deny"),))


@pytest.mark.parametrize(("has_intentions", "expected"), [(True, (DENIAL,)), (False, None)])
def test_plain_callers_are_audited_only_where_intentions_apply(has_intentions: bool, expected: object) -> None:
    plain = for_plain_callers(WEB, has_intentions)
    assert (plain.rules, plain.default_allow, plain.audit_rules) == ((), True, expected)
