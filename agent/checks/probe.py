"""Shared by all kinds of checks: results, timeouts, output limits and TLS contexts."""

import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from connect_proxy.identity import load_from_memory
from eventloop.threads import CreatedInThread
from http_client.request import Tls, TlsFallback
from model.go.durations import SECOND
from model.structs.catalog import CheckType
from rpc.contexts import (
    CHEAP_GROUP,
    VERSIONS,
    AuthorityError,
    choose_groups,
    skip_verification,
    trusting_context,
    use_certificate,
)

Result = tuple[str, str]
"""A status and an output."""
DEFAULT_TIMEOUT = 10.0
DEFAULT_OUTPUT_LIMIT = 4096
"""Bytes of output that are kept unless the agent or the check sets another limit."""


class ProbeAborted(Exception):
    """A probe ended without a result. Its check is critical, whatever the thresholds; the text is the output."""


@dataclass(frozen=True)
class AgentTls:
    """The agent's own certificate and CAs, for services that require a client certificate."""

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    server_name: str = ""
    node_name: str = ""
    certificate: str = ""
    """From `auto_encrypt`, as PEM, like `key` and `roots`. It replaces `cert_file`."""
    key: str = field(default="", repr=False)
    roots: str = ""
    min_version: str = "TLSv1_2"


@dataclass
class ProbeContext:
    """Settings of all probes: the maximum bytes of output, and the agent's TLS settings where checks may use them."""

    limit: int = DEFAULT_OUTPUT_LIMIT
    tls: AgentTls | None = None
    _contexts: dict[tuple[bool, str], CreatedInThread[Tls]] = field(default_factory=dict)

    def output_limit(self, check: CheckType) -> int:
        """Return the maximum bytes of a check's output: its own limit, but never more than the agent's."""
        return min(check.output_max_size or self.limit, self.limit)

    def server_name(self, check: CheckType, host: str) -> str:
        """Return the name that a server's certificate must be valid for."""
        return check.tls_server_name or (self.tls.server_name if self.tls else "") or host

    def fallback_name(self, check: CheckType) -> str:
        """Return a second name to try if TLS fails: with the agent's TLS settings, a service may use its node's."""
        return self.tls.node_name if self.tls and not self.server_name(check, "") else ""

    async def compose_tls(self, check: CheckType, host: str, protocol: str = "") -> Tls:
        """Return the TLS settings of a check; `host` as in `server_name`, and `protocol` is offered by ALPN.

        Raises OSError when a file cannot be read.
        """
        key = (check.tls_skip_verify, protocol)
        if key not in self._contexts:
            self._contexts[key] = CreatedInThread(partial(_create_tls, self.tls, *key))
        shared = await self._contexts[key].get()
        return Tls(shared.context, self.server_name(check, host), fallback=shared.fallback)


def _create_tls(own_tls: AgentTls | None, skip_verify: bool, protocol: str) -> Tls:
    context = _create_context(own_tls, skip_verify, protocol)
    # In TLS 1.2, the groups also limit the curve of the agent's own certificate.
    if not CHEAP_GROUP or (own_tls and (own_tls.certificate or own_tls.cert_file)):
        return Tls(context)
    choose_groups(context, [CHEAP_GROUP])
    return Tls(context, fallback=TlsFallback(_create_context(own_tls, skip_verify, protocol)))


def _create_context(own_tls: AgentTls | None, skip_verify: bool, protocol: str) -> ssl.SSLContext:
    agent_tls = own_tls or AgentTls()
    try:
        context = trusting_context(agent_tls.ca_file, agent_tls.ca_path)
    except AuthorityError as error:
        raise OSError(f"{error.key}: {error}") from None
    if agent_tls.roots:
        context.load_verify_locations(cadata=agent_tls.roots)
    if VERSIONS[agent_tls.min_version] < context.minimum_version:
        context.minimum_version = VERSIONS[agent_tls.min_version]
        context.set_ciphers("DEFAULT:@SECLEVEL=0")  # Other levels allow no signatures for these versions.
    if skip_verify:
        skip_verification(context)
    if agent_tls.certificate:
        load_from_memory(context, agent_tls.certificate, agent_tls.key)
    elif agent_tls.cert_file:
        use_certificate(context, agent_tls.cert_file, agent_tls.key_file)
    if protocol:
        context.set_alpn_protocols([protocol])
    return context


Probe = Callable[[CheckType, ProbeContext], Awaitable[Result]]
"""Runs a check once. May raise ProbeAborted."""


def probe_timeout(check: CheckType, default: float = DEFAULT_TIMEOUT) -> float:
    """Return the seconds that a probe may take, which may be more than its interval."""
    return check.timeout / SECOND if check.timeout > 0 else default


class OutputTail:
    """The last `limit` bytes of an output, and its total length."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._buffer = bytearray()
        self.total = 0

    def write(self, data: bytes) -> None:
        """Append data; drops the oldest bytes above the limit."""
        self.total += len(data)
        self._buffer += data
        if len(self._buffer) > self._limit:
            del self._buffer[: len(self._buffer) - self._limit]

    def text(self) -> str:
        """Return the retained output."""
        return self._buffer.decode("utf-8", "replace")

    def text_with_note(self) -> str:
        """Return the retained output, preceded by a note on the total length if it was truncated."""
        if self.total <= self._limit:
            return self.text()
        return f"Captured {self._limit} of {self.total} bytes\n...\n{self.text()}"


def truncate_output(output: str, limit: int) -> str:
    """Return the first `limit` bytes of an output, with a note if there are more."""
    raw = output.encode("utf-8", "replace")
    if len(raw) <= limit:
        return output
    return f"{raw[:limit].decode('utf-8', 'ignore')} ... (captured {limit} of {len(raw)} bytes)"
