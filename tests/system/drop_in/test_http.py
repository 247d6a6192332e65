"""What the HTTP server does before a handler runs."""

import pytest

BLOCKED = ["/v1/kv/secret/", "/v1/config/", "/v1/acl/token", "/v1/agent/connect/ca/leaf/", "/v1/connect/intentions"]


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(http_config={"block_endpoints": BLOCKED})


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
