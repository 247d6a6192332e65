"""Requests to lictor's API, and the indexes of blocking queries."""

import pytest

from http_client.api.protocol import Agents, ApiConfig, ApiResponse, blocking_params, join_path, parse_address
from http_client.response import ResponseReader

LOCAL = parse_address("127.0.0.1:8500")


def test_a_request_has_the_common_credentials_and_parameters() -> None:
    config = ApiConfig(Agents([LOCAL]), "secret", "me:pw", {"dc": "dc2", "stale": False})
    params = {"tag": ["a", "b c"], "recurse": True, "cas": "0", "filter": "", **blocking_params(0, "1s")}
    request = config.compose_request(LOCAL, "GET", "/v1/kv/a b/%", params, b"")
    assert request.url == "http://127.0.0.1:8500/v1/kv/a%20b/%25?tag=a&tag=b+c&recurse=&cas=0&dc=dc2"
    assert request.headers == [("X-Consul-Token", "secret"), ("Authorization", "Basic bWU6cHc=")]


def test_a_joined_name_is_one_segment_and_encoded_once() -> None:
    assert ApiConfig(Agents([])).compose_target(join_path("/v1/node", "a/../%"), None) == "/v1/node/a%2F..%2F%25"


@pytest.mark.parametrize(("header", "expected"), [(b"9", 9), (b"7", 7), (b"6", 0), (b"", 0), (b"x", 0)])
def test_the_index_starts_again_when_it_goes_backwards(header: bytes, expected: int) -> None:
    reader = ResponseReader("GET")
    reader.receive(b"HTTP/1.1 200 OK\r\nX-Consul-Index: %b\r\nContent-Length: 0\r\n\r\n" % header)
    assert reader.head is not None
    assert ApiResponse(200, b"", reader.head).next_index(7) == expected


@pytest.mark.parametrize(("path", "kind"), [("/v1/kv/a", "octet-stream"), ("/v1/txn", "json")])
def test_a_body_has_a_content_type(path: str, kind: str) -> None:
    request = ApiConfig(Agents([LOCAL])).compose_request(LOCAL, "PUT", path, None, b"[]")
    assert ("Content-Type", f"application/{kind}") in request.headers


def test_the_path_of_a_socket_has_no_query_or_fragment() -> None:
    assert parse_address("unix:///run/a?b#1").socket_path == "/run/a?b#1"
