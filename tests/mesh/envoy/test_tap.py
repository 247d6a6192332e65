"""What an Envoy reports about live requests."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.service.accesslog.v3 import als_pb2

from mesh.envoy.tap import parse_log_message, parse_requests


def test_an_unknown_method_is_omitted() -> None:
    entries = [{"request": {"request_method": number, "path": "/a?token=b"}} for number in (1, 99)]
    message = als_pb2.StreamAccessLogsMessage(http_logs={"log_entry": entries}).SerializeToString()
    found = parse_requests("web-sidecar-proxy", parse_log_message(message)[2])
    assert [(one.method, one.path) for one in found] == [("GET", "/a"), ("", "/a")]


def test_a_malformed_log_message_raises_value_error() -> None:
    with pytest.raises(ValueError, match="StreamAccessLogsMessage"):
        parse_log_message(b"\xff\xff")
