"""Which requests a secondary datacenter serves while the primary one is down."""

import signal

import pytest

from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings

ACL = acl_settings({"replication": MANAGEMENT_TOKEN}, enable_token_replication=True)
GLOBAL, LOCAL, OTHER = (f"00000000-0000-4000-8000-00000000001{digit}" for digit in range(3))
DEFAULTS = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
OWN_REQUESTS = [
    ("PUT", "kv/a", b"1"),
    ("PUT", "txn", [{"KV": {"Verb": "set", "Key": "b", "Value": ""}}]),
    ("PUT", "session/create", {}),
    ("PUT", "catalog/register", {"Node": "outside", "Address": "127.0.0.1"}),
    ("POST", "query", {"Name": "web", "Service": {"Service": "web"}}),
    ("PUT", "event/fire/deploy", None),
    ("PUT", "operator/autopilot/configuration", {"CleanupDeadServers": True}),
    ("PUT", "acl/token", {"Local": True}),
    ("PUT", f"acl/token/{LOCAL}", {"Local": True, "Description": "changed"}),
    ("PUT", f"acl/token/{LOCAL}/clone", {}),
    ("DELETE", f"acl/token/{LOCAL}", None),
    *(("GET", f"acl/{path}", None) for path in ("tokens", f"token/{GLOBAL}", "policies", "roles", "replication")),
    *(("GET", f"acl/{path}", None) for path in ("auth-methods", "binding-rules", "token/self")),
    *(("GET", path, None) for path in ("config/service-defaults/web", "connect/intentions", "discovery-chain/web")),
    *(("GET", f"connect/ca/{path}", None) for path in ("roots", "configuration")),
    *(("GET", path, None) for path in ("agent/connect/ca/leaf/web", "internal/federation-states", "peerings")),
]
PRIMARY_REQUESTS = [
    ("PUT", "config", DEFAULTS),
    ("DELETE", "config/service-defaults/web", None),
    ("PUT", "connect/intentions/exact?source=a&destination=b", {"Action": "deny"}),
    ("PUT", "acl/policy", {"Name": "new"}),
    ("DELETE", f"acl/policy/{OTHER}", None),
    ("PUT", "acl/role", {"Name": "new"}),
    ("DELETE", f"acl/role/{OTHER}", None),
    ("PUT", "acl/token", {}),
    ("PUT", f"acl/token/{GLOBAL}/clone", {}),
    ("DELETE", f"acl/token/{GLOBAL}", None),
    ("DELETE", f"acl/token/{OTHER}", None),
]


@pytest.fixture(scope="module")
def secondary(shared_lab):
    primary = shared_lab.start_server(acl=ACL, primary_datacenter="dc1")
    primary.put("acl/token", {"AccessorID": GLOBAL})
    primary.put("config", DEFAULTS)
    wan = [primary.address("serf_wan")]
    server = shared_lab.start_server(acl=ACL, datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)
    for path in (f"acl/token/{GLOBAL}", "config/service-defaults/web", "agent/connect/ca/leaf/db"):
        server.until(lambda path=path: server.get(path))
    server.put("acl/token", {"AccessorID": LOCAL, "Local": True})
    primary.stop(signal.SIGKILL)
    return server


def test_the_secondary_serves_its_own_rows_and_reads_its_copies(secondary):
    failed = [(*request[:2], answer) for request in OWN_REQUESTS if (answer := secondary.send(*request)).status != 200]
    assert not failed


def test_the_secondary_changes_none_of_its_copies(secondary):
    assert [secondary.send(*request).status for request in PRIMARY_REQUESTS] == [500] * len(PRIMARY_REQUESTS)


def test_a_secondary_without_replication_lists_only_the_global_tokens_of_the_primary(lab):
    primary = lab.start_server(acl=acl_settings(), primary_datacenter="dc1")
    primary.put("acl/token", {"AccessorID": GLOBAL})
    primary.put("acl/token", {"AccessorID": LOCAL, "Local": True})
    acl, wan = acl_settings({"replication": MANAGEMENT_TOKEN}), [primary.address("serf_wan")]
    secondary = lab.start_server(acl=acl, datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)
    assert {token["AccessorID"] for token in secondary.get("acl/tokens")} & {GLOBAL, LOCAL} == {GLOBAL}
