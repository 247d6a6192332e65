"""The tokens with which prepared queries run in a secondary datacenter that does not replicate tokens."""

import pytest

from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings

READ_NODES = 'node_prefix "" { policy = "read" }'
ANONYMOUS = "00000000-0000-0000-0000-000000000002"


def rules_for(service):
    return f'{READ_NODES} service "{service}" {{ policy = "read" }}'


@pytest.fixture(scope="module")
def primary(shared_lab):
    server = shared_lab.start_server(acl=acl_settings(), primary_datacenter="dc1")
    policy = server.put("acl/policy", {"Name": "public", "Rules": rules_for("public")})
    server.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"ID": policy["ID"]}]})
    return server


@pytest.fixture(scope="module")
def secondary(shared_lab, primary):
    acl, wan = acl_settings({"replication": MANAGEMENT_TOKEN}), [primary.address("serf_wan")]
    server = shared_lab.start_server(acl=acl, datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)
    for name in ("public", "private"):
        server.put("catalog/register", {"Node": "far", "Address": "127.0.0.1", "Service": {"Service": name}})
    primary.until(lambda: primary.get("catalog/service/private?dc=dc2"))
    return server


def create_query(server, name, service, **fields):
    criteria = {"Service": service, "Failover": {"Datacenters": ["dc2"]}}
    server.call("POST", "query", {"Name": name, "Service": criteria, **fields})


def execute(server, name, token=""):
    result = server.get(f"query/{name}/execute", token)
    return result["Datacenter"], len(result["Nodes"])


def test_a_query_runs_with_its_own_token(primary, secondary):
    create_query(secondary, "own", "private", Token=primary.create_token(rules_for("private")))
    secondary.until(lambda: execute(secondary, "own") == ("dc2", 1))


def test_a_query_fails_over_with_its_own_token(primary, secondary):
    create_query(primary, "own", "private", Token=primary.create_token(rules_for("private")))
    primary.until(lambda: execute(primary, "own") == ("dc2", 1))


@pytest.mark.parametrize(("service", "count"), [("public", 1), ("private", 0)])
def test_a_local_token_fails_over_as_anonymous(primary, secondary, service, count):
    create_query(primary, service, service)
    token = primary.create_token(rules_for(service), Local=True)
    primary.until(lambda: execute(primary, service, token) == ("dc2", count))
