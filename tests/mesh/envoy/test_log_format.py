"""The formats of access logs."""

import pytest
from envoy.extensions.access_loggers.stream.v3 import stream_pb2

from mesh.envoy.log_format import admin_log
from mesh.envoy.logs import access_logs
from mesh.snapshot.parts import AccessLog


@pytest.mark.parametrize(("text", "expected"), [("a", "a\n"), ("a\n", "a\n"), ("a\n\n", "a\n\n")])
def test_a_text_format_keeps_its_blank_lines(text, expected):
    (log,) = access_logs(AccessLog(text_format=text))
    config = stream_pb2.StdoutAccessLog.FromString(log.typed_config.value)
    assert config.log_format.text_format_source.inline_string == expected
    admin = admin_log({"Enabled": True, "TextFormat": text})
    assert admin["typedConfig"]["logFormat"] == {"textFormatSource": {"inlineString": expected}}
