"""The socket for an Envoy's own metrics to a collector (`envoy_telemetry_collector_bind_socket_dir`).

Envoy is started with the path of a socket and sends its metrics there. At the other end is its own listener for calls
to the collector, which it gets later. So both sides compute the same name, which is Consul's, too.
"""

import base64
import hashlib

from model.namespaces import spelled

SETTING = "envoy_telemetry_collector_bind_socket_dir"
"""The setting with the directory of the sockets."""
OLD_SETTING = "envoy_hcp_metrics_bind_socket_dir"
"""Its name in Consul 1.15. It no longer has an effect, but Consul still validates it."""
COLLECTOR = "consul-telemetry-collector"
"""The service in `default` that receives the metrics of all namespaces."""
MAX_PATH_BYTES = 70
"""Maximum length of the directory's path, as that of a socket is limited."""


def socket_path(directory: str, proxy_id: str, namespace: str) -> str:
    """Return the path of a proxy's socket."""
    digest = hashlib.sha1(f"{spelled(namespace)}_{proxy_id}".encode(), usedforsecurity=False).digest()
    return f"{directory.rstrip('/')}/{base64.urlsafe_b64encode(digest).decode().rstrip('=')}.sock"


def directory_problem(directory: str, setting: str = SETTING) -> str:
    """Return why sockets cannot be in the directory of a setting, or ""."""
    length = len(directory.encode("utf-8", "replace"))
    return f"{setting} length {length} exceeds max {MAX_PATH_BYTES}" if length > MAX_PATH_BYTES else ""
