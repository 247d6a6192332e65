"""The extension lictor/plugin: WebAssembly or Lua at a phase of a proxy's filters, as in Istio's WasmPlugin."""

import re
from typing import Annotated
from urllib.parse import urlsplit

from mesh.extensions.base import DIRECTIONS, Arguments
from mesh.wasm.references import LATEST, SCHEME, parse_image
from model.codec.wire import Name, Wire

PHASES = ("authn", "authz", "stats", "")
"""In their order: before tokens are verified, before calls are authorized, and twice after that."""
ON_FAILURE = ("close", "open", "reload")
PULL_POLICIES = ("", "always", "if-not-present")
MODULE_PROBLEM = "a plugin's module"
"""The beginning of a proxy's problems with pulls."""
SKIPPED, MAY_REFUSE, REFUSES_ALL = "a plugin is skipped", "a plugin may refuse calls", "a plugin refuses all calls"
REFUSES = {direction: f"a plugin refuses {direction} calls" for direction in DIRECTIONS}
"""These begin the problem of a proxy whose plugin does not run, by what that means for calls."""
LACKS_CODE = "it has no code that this proxy may run"
"""The end of the problem about a plugin whose document is invalid, or whose code is not allowed."""
ALL_PORTS = "*"
"""In `Plugin.service_ports`, all ports of the service."""
_URL = re.compile(r"file:///[!-~]+|https?://(?:[A-Za-z0-9_.-]{1,253}|\[[0-9a-fA-F:]+\])(?::[0-9]{1,5})?(?:/[!-~]*)?")


class PluginMatch(Wire, frozen=True):
    """The calls of one direction (`listener`) or both, to some ports or to all."""

    listener: str = ""
    ports: list[int] | None = None


class Plugin(Arguments, frozen=True):
    """Runs the WebAssembly module at `url`, or a `lua` script. Without either, it refuses the calls that it matches.

    Of one phase, plugins of a higher `priority` come first. `local_ports` is set by lictor: the service's own ports by
    the names of their clusters and route tables. For an image, `sha256` is its digest.

    With `service_ports`, it leaves out the calls to the other services of a Pod. Of the calls to its own service it
    sees those to the ports with these names, where "" is the default one, and those to the ports that `match` lists.
    With `reads_other_ports`, the ports of its Pod that no service lists are read as HTTP, so that it sees those calls.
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
    pull_policy: str = ""
    reads_other_ports: bool = False
    root_id: str = ""
    service_ports: list[str] | None = None
    sha256: Annotated[str, Name("SHA256")] = ""
    url: str = ""

    @property
    def is_pulled(self) -> bool:
        """Whether the agent downloads the module."""
        return self.url.startswith((SCHEME, "http"))

    @property
    def is_remote(self) -> bool:
        """Whether Envoy can download the module, too, while its agent lacks it: that needs a checksum, and no image."""
        return self.url.startswith("http") and bool(self.sha256)

    @property
    def reads_inbound_requests(self) -> bool:
        """Whether it is for HTTP, and for some calls to its service."""
        return self.protocol == "http" and (not self.match or any(item.listener != "outbound" for item in self.match))

    @property
    def inbound_ports(self) -> list[int] | None:
        """The ports at which `match` lets it see the calls to its service; None for all."""
        inbound = [item for item in self.match or [PluginMatch()] if item.listener != "outbound"]
        if not all(item.ports for item in inbound):
            return None
        return [number for item in inbound for number in item.ports or ()]

    @property
    def guards_requests(self) -> bool:
        """Whether the requests to its service must not get past it."""
        return self.reads_inbound_requests and self.on_failure != "open"

    @property
    def label(self) -> str:
        """Its name, and its URL without the query, which may be a signature."""
        source = re.split("[?#]", self.url)[0][:300]
        return (self.name[:200] or "lictor/plugin") + (f" ({source})" if source else "")

    @property
    def is_pulled_always(self) -> bool:
        """Whether a change of the plugin makes the agent pull again. As in Kubernetes, the default for `latest`."""
        image = parse_image(self.url)
        if self.sha256 or (image is not None and image.digest):
            return False
        return self.pull_policy == "always" or (not self.pull_policy and image is not None and image.tag == LATEST)

    def matches(self, direction: str, port: int) -> bool:
        """Return whether it is for the calls of a direction to a port; 0 stands for one that is unknown."""
        return not self.match or any(
            item.listener in ("", direction) and (not port or not item.ports or port in item.ports)
            for item in self.match
        )

    def describe_failure(self, is_certain: bool = True) -> str:
        """Return the beginning of a proxy's problem while the plugin does not run, or may not."""
        sides = {item.listener for item in self.match or [PluginMatch()] if not item.ports}
        if self.on_failure == "open":
            effect = SKIPPED
        elif not (is_certain and sides):
            effect = MAY_REFUSE
        else:
            effect = REFUSES.get(min(sides), REFUSES_ALL) if len(sides) == 1 else REFUSES_ALL
        return f"{effect}: {self.label}"

    def without_code(self) -> "Plugin":
        """Return the plugin for proxies that cannot run it."""
        return Plugin(
            match=self.match,
            name=self.name,
            on_failure=self.on_failure,
            phase=self.phase,
            protocol=self.protocol,
            service_ports=self.service_ports,
        )

    def problems(self) -> list[str]:
        choices = [
            ("Phase", self.phase, PHASES),
            ("OnFailure", self.on_failure, ON_FAILURE),
            ("PullPolicy", self.pull_policy, PULL_POLICIES),
            ("Protocol", self.protocol, ("http",) if self.lua else ("http", "tcp")),
            *(("Listener", item.listener, ("", *DIRECTIONS)) for item in self.match or ()),
        ]
        result = [f'unexpected {field} "{value}"' for field, value, known in choices if value not in known]
        if self.url and self.lua:
            result.append("only one of URL and Lua may be set")
        if self.url and (problem := url_problem(self.url)):
            result.append(f"URL {problem}")
        elif problem := checksum_problem(self.url, self.sha256):
            result.append(f"SHA256 {problem}")
        if (self.environment or {}).keys() & set(self.host_environment or ()):
            result.append("Environment and HostEnvironment must not have the same variable")
        return result


def url_problem(url: str) -> str:
    """Return why a proxy cannot load a module from a URL; "" if it can."""
    if url.startswith(SCHEME):
        return "" if parse_image(url) else "must name an image as REGISTRY/REPOSITORY:TAG or …@sha256:DIGEST"
    try:
        is_valid = _URL.fullmatch(url) is not None and urlsplit(url).port != 0
    except ValueError:
        is_valid = False
    return "" if is_valid else "must be a URL with oci, file, http or https"


def checksum_problem(url: str, checksum: str) -> str:
    """Return why a checksum cannot be that of the module or image at a URL; "" if it can, or is not used."""
    if not checksum or not url.startswith((SCHEME, "http")):
        return ""
    if not re.fullmatch("[0-9a-f]{64}", checksum):
        return "must be 64 hexadecimal digits in lower case"
    image = parse_image(url)
    return "must be the digest in the URL" if image is not None and image.digest not in ("", checksum) else ""
