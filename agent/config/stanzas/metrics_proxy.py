"""`ui_config.metrics_proxy`: the metrics backend for the UI's queries."""

import re
from urllib.parse import urlsplit

from agent.config.schema import to_scalar
from agent.config.settings import ConfigError, MetricsProxy
from agent.config.settings_reader import SettingsReader
from agent.config.urls import fill_empty_host

_PROMETHEUS_PATHS = ["/api/v1/query", "/api/v1/query_range"]
_HEADER = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")


def read_metrics_proxy(ui: SettingsReader) -> MetricsProxy:
    """Read the settings below `ui_config`. Raises ConfigError naming the field."""
    read = ui.section("metrics_proxy")
    base = fill_empty_host(read.string("base_url"))
    if base and not is_http_url(base):
        raise ConfigError("ui_config.metrics_proxy.base_url must be a valid http or https URL.")
    allowed = read.strings("path_allowlist")
    for path in allowed:
        if not path.startswith("/") or "//" in path or "/../" in f"{path}/" or "/./" in f"{path}/":
            raise ConfigError(f"ui_config.metrics_proxy.path_allowlist: {path!r} must be a clean absolute path")
    if not allowed and ui.string("metrics_provider") == "prometheus":
        allowed = _PROMETHEUS_PATHS
    headers = []
    for stanza in read.stanzas("add_headers"):
        header = {key.lower(): to_scalar(value) for key, value in stanza.items() if value is not None}
        name, value = header.get("name"), header.get("value", "")
        if not isinstance(name, str) or not _HEADER.fullmatch(name) or not isinstance(value, str):
            raise ConfigError("ui_config.metrics_proxy.add_headers: each needs a valid header name")
        if any(ord(character) < 32 for character in value):
            raise ConfigError(f"ui_config.metrics_proxy.add_headers: {name!r} contains a line break")
        headers.append((name, value))
    return MetricsProxy(base_url=base.rstrip("/"), path_allowlist=allowed, add_headers=headers)


def is_http_url(text: str) -> bool:
    """Return whether a string is an HTTP or HTTPS URL."""
    try:
        parts = urlsplit(text)
        return parts.scheme in ("http", "https") and bool(parts.hostname)
    except ValueError:
        return False
