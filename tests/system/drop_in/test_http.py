"""What the HTTP server does before a handler runs."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

BLOCKED = ["/v1/kv/secret/", "/v1/config/", "/v1/acl/token", "/v1/agent/connect/ca/leaf/", "/v1/connect/intentions"]


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(http_config={"block_endpoints": BLOCKED}, ui_config={"enabled": True})


@pytest.mark.parametrize("key", ["c%23", "what%3F", "100%25", "%2541", "a%20b", "%C3%A4", "a+b=c,d:e@f", "a%5Cb"])
def test_a_redirect_leads_to_the_requested_key(server, key):
    response = server.send("DELETE", f"kv/folder//{key}?cas=7")
    assert (response.status, response.headers["Location"]) == (301, f"/v1/kv/folder/{key}?cas=7")


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "kv-history/secret/password?at=9"),
        ("GET", "kv-history/%73ecret/?recurse"),
        ("PUT", "config-documents"),
        ("PUT", "cluster/invitation"),
        ("GET", "agent/connect/proxy-state/web-sidecar-proxy"),
        ("GET", "traffic/unused-intentions"),
    ],
)
def test_additional_endpoints_are_blocked_with_their_equivalents(lictor_only, server, method, path):
    assert server.send(method, path)[:2] == (403, "Endpoint is blocked by agent configuration")


def test_the_history_of_other_keys_is_not_blocked(lictor_only, server):
    assert server.cli("operator", "retention", "set", "-key-history=16MB").returncode == 0
    server.put("kv/public", 1)
    assert len(server.get("kv-history/public")["Changes"]) == 1


def test_the_redirect_to_the_ui_keeps_the_query(server):
    assert server.send("GET", "/ui?filter=web").headers["Location"] == "/ui/?filter=web"


@pytest.mark.parametrize("target", ["*", "/ui/"])
def test_a_load_balancer_can_check_with_options(server, target):
    with closing(HTTPConnection(server.address("http"), timeout=60)) as connection:
        connection.request("OPTIONS", target)
        assert connection.getresponse().status == 200


def test_the_id_of_a_session_ignores_case(server):
    session = server.put("session/create")["ID"].upper()
    assert server.get(f"session/info/{session}") == server.put(f"session/renew/{session}")
    assert server.put(f"kv/lock?acquire={session}")
    server.put("txn", [{"KV": {"Verb": "check-session", "Key": "lock", "Session": session}}])
    assert server.put(f"kv/lock?release={session}")
    server.put(f"session/destroy/{session}")
    assert server.get("session/list") == []


def test_an_empty_separator_overrides_the_misspelled_one(server):
    server.put("kv/tree/a/b")
    assert server.get("kv/tree/?keys&separator=&seperator=/") == ["tree/a/b"]


@pytest.mark.parametrize("query", ["stale&consistent", "cached&consistent"])
def test_a_snapshot_ignores_the_options_of_other_reads(server, query):
    assert server.request("GET", f"/v1/snapshot?{query}")[0] == 200
