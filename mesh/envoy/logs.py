"""Translates access logs."""

import json
from collections.abc import Iterator
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.extensions.access_loggers.file.v3 import file_pb2
from envoy.extensions.access_loggers.stream.v3 import stream_pb2
from google.protobuf import struct_pb2

from mesh.envoy.log_format import FIELDS
from mesh.envoy.messages import Message, named_config
from mesh.snapshot.parts import AccessLog


def access_logs(log: AccessLog | None, is_unmatched: bool = False) -> Iterator[Message]:
    """Yield the logs of a proxy's traffic, or of the connections that match no filter chain."""
    if log is None or (is_unmatched and not log.listener_logs):
        return
    text = log.text_format or log.json_format or json.dumps(FIELDS)
    if is_unmatched:  # As Envoy would flag them without a chain.
        text = text.replace("%RESPONSE_FLAGS%", "NR")
    lines: dict[str, Any]
    if log.text_format:
        lines = {"text_format_source": {"inline_string": text.removesuffix("\n") + "\n"}}
    else:
        fields = struct_pb2.Struct()
        fields.update(json.loads(text))
        lines = {"json_format": fields}
    if log.type == "file":
        config = named_config("envoy.access_loggers.file", file_pb2.FileAccessLog(path=log.path, log_format=lines))
    elif log.type == "stderr":
        config = named_config("envoy.access_loggers.stderr", stream_pb2.StderrAccessLog(log_format=lines))
    else:
        config = named_config("envoy.access_loggers.stdout", stream_pb2.StdoutAccessLog(log_format=lines))
    yield accesslog_pb2.AccessLog(**config)
