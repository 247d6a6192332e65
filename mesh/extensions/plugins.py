"""The extension lictor/plugin: WebAssembly or Lua at a phase of a proxy's filters, as in Istio's WasmPlugin."""

import re
from typing import Annotated
from urllib.parse import urlsplit

from mesh.extensions.base import DIRECTIONS, Arguments
from model.codec.wire import Name, Wire

PHASES = ("authn", "authz", "stats", "")
"""In their order: before tokens are verified, before calls are authorized, and twice after that."""
ON_FAILURE = ("close", "open", "reload")
_URL = re.compile(r"file:///[!-~]+|https?://(?:[A-Za-z0-9_.-]{1,253}|\[[0-9a-fA-F:]+\])(?::[0-9]{1,5})?(?:/[!-~]*)?")


class PluginMatch(Wire, frozen=True):
    """The calls of one direction (`listener`) or both, to some ports or to all."""

    listener: str = ""
    ports: list[int] | None = None


class Plugin(Arguments, frozen=True):
    """Runs the WebAssembly module at `url`, or a `lua` script. Without either, it refuses the calls that it matches.

    Of one phase, plugins of a higher `priority` come first. `local_ports` is set by lictor: the service's own ports by
    the names of their clusters and route tables.
    """

    configuration: str = ""
    environment: dict[str, str] | None = None
    host_environment: list[str] | None = None
    local_ports: dict[str, int] | None = None
    lua: str = ""
    match: list[PluginMatch] | None = None
    name: str = ""
    on_failure: str = "close"
    phase: str = ""
    priority: int = 0
    protocol: str = "http"
    root_id: str = ""
    sha256: Annotated[str, Name("SHA256")] = ""
    url: str = ""

    @property
    def is_remote(self) -> bool:
        """Whether the proxy has to download the module."""
        return self.url.startswith("http")

    def without_code(self) -> "Plugin":
        """Return the plugin for proxies that cannot run it."""
        return Plugin(match=self.match, on_failure=self.on_failure, phase=self.phase, protocol=self.protocol)

    def problems(self) -> list[str]:
        choices = [
            ("Phase", self.phase, PHASES),
            ("OnFailure", self.on_failure, ON_FAILURE),
            ("Protocol", self.protocol, ("http",) if self.lua else ("http", "tcp")),
            *(("Listener", item.listener, ("", *DIRECTIONS)) for item in self.match or ()),
        ]
        result = [f'unexpected {field} "{value}"' for field, value, known in choices if value not in known]
        if self.url and self.lua:
            result.append("only one of URL and Lua may be set")
        if self.url and (problem := url_problem(self.url)):
            result.append(f"URL {problem}")
        elif self.is_remote and not is_checksum(self.sha256):
            result.append("SHA256 must be the checksum of the module")
        if (self.environment or {}).keys() & set(self.host_environment or ()):
            result.append("Environment and HostEnvironment must not have the same variable")
        return result


def url_problem(url: str) -> str:
    """Return why a proxy cannot load a module from a URL; "" if it can."""
    try:
        is_valid = _URL.fullmatch(url) is not None and urlsplit(url).port != 0
    except ValueError:
        is_valid = False
    return "" if is_valid else "must be a URL with file, http or https"


def is_checksum(text: str) -> bool:
    """Return whether a string is a SHA-256 checksum as Envoy compares it."""
    return re.fullmatch("[0-9a-f]{64}", text) is not None
