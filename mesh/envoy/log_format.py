"""The default fields of access logs, and the log of an Envoy's own admin interface.

The latter is in the bootstrap configuration, which needs no protobuf.
"""

import json
from collections.abc import Mapping
from typing import Any

FIELDS = {
    "authority": "%REQ(:AUTHORITY)%",
    "bytes_received": "%BYTES_RECEIVED%",
    "bytes_sent": "%BYTES_SENT%",
    "connection_termination_details": "%CONNECTION_TERMINATION_DETAILS%",
    "downstream_local_address": "%DOWNSTREAM_LOCAL_ADDRESS%",
    "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%",
    "duration": "%DURATION%",
    "method": "%REQ(:METHOD)%",
    "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
    "protocol": "%PROTOCOL%",
    "request_id": "%REQ(X-REQUEST-ID)%",
    "requested_server_name": "%REQUESTED_SERVER_NAME%",
    "response_code": "%RESPONSE_CODE%",
    "response_code_details": "%RESPONSE_CODE_DETAILS%",
    "response_flags": "%RESPONSE_FLAGS%",
    "route_name": "%ROUTE_NAME%",
    "start_time": "%START_TIME%",
    "upstream_cluster": "%UPSTREAM_CLUSTER%",
    "upstream_host": "%UPSTREAM_HOST%",
    "upstream_local_address": "%UPSTREAM_LOCAL_ADDRESS%",
    "upstream_service_time": "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
    "upstream_transport_failure_reason": "%UPSTREAM_TRANSPORT_FAILURE_REASON%",
    "user_agent": "%REQ(USER-AGENT)%",
    "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
}

_LOGGERS = "type.googleapis.com/envoy.extensions.access_loggers"
_STREAMS = {"stdout": "StdoutAccessLog", "stderr": "StderrAccessLog"}


def file_log(path: str, **settings: Any) -> dict[str, Any]:
    """Return an access log in a file, in Envoy's own format unless the settings have another."""
    logger = {"@type": f"{_LOGGERS}.file.v3.FileAccessLog", "path": path, **settings}
    return {"name": "Consul Listener Filter Log", "typedConfig": logger}


def admin_log(config: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the log of requests to the admin interface, from the `AccessLogs` of a proxy; None if disabled.

    Raises ValueError for a format that is not JSON.
    """
    if not config.get("Enabled"):
        return None
    if text := config.get("TextFormat"):
        lines: dict[str, Any] = {"textFormatSource": {"inlineString": text.removesuffix("\n") + "\n"}}
    else:
        lines = {"jsonFormat": json.loads(config["JSONFormat"]) if config.get("JSONFormat") else FIELDS}
    if config.get("Type") == "file":
        return file_log(config.get("Path", ""), logFormat=lines)
    kind = _STREAMS.get(config.get("Type", ""), "StdoutAccessLog")
    logger = {"@type": f"{_LOGGERS}.stream.v3.{kind}", "logFormat": lines}
    return {"name": "Consul Listener Filter Log", "typedConfig": logger}
