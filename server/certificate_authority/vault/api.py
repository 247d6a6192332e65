"""Requests to Vault's API and its responses, and plans: sequences of requests, independent of the transport."""

from collections.abc import Generator, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

from model.errors import RpcError

T = TypeVar("T")
RETRYABLE = (412, 429)
"""Statuses of requests that may succeed later."""


class VaultRequest(NamedTuple):
    """A request: `path` below /v1/, the body before encoding, the namespace ("": none)."""

    method: str
    path: str
    body: dict[str, Any] | None = None
    namespace: str = ""

    def __repr__(self) -> str:
        return f"Ask({self.method} {self.path})"  # The body may hold a secret.


class VaultResponse(NamedTuple):
    """A response: the status, the fields of `data`, those of `auth`, and errors."""

    status: int
    data: Mapping[str, Any] = MappingProxyType({})
    auth: Mapping[str, Any] = MappingProxyType({})
    errors: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Answer({self.status}, {self.errors})"

    @property
    def is_ok(self) -> bool:
        """True for a successful response."""
        return 200 <= self.status < 300

    @property
    def is_temporary_failure(self) -> bool:
        """True if Vault is sealed, busy or broken, which says nothing about the request."""
        return self.status >= 500 or self.status in RETRYABLE

    def has_error(self, text: str) -> bool:
        """Return whether any error contains a string."""
        return any(text in error for error in self.errors)

    def text(self, name: str) -> str:
        """Return a string field of the data; "" if it is missing."""
        value = self.data.get(name)
        return value if isinstance(value, str) else ""


Plan = Generator[VaultRequest, VaultResponse, T]
"""Yields requests, is sent their responses, and returns a result. Raises RpcError."""


class VaultError(RpcError):
    """Vault refused a request; `status` is that of its response."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status


def send_checked(request: VaultRequest, advice: str = "") -> Plan[VaultResponse]:
    """Send a request, and raise VaultError unless it succeeds."""
    response = yield request
    if not response.is_ok:
        raise to_error(request, response, advice)
    return response


def to_error(request: VaultRequest, response: VaultResponse, advice: str = "") -> VaultError:
    """Return the error for a refused request; `advice` is added if a permission is missing."""
    reason = "; ".join(" ".join(error.split()) for error in response.errors)[:500] or "no reason given"
    if response.status == 403 and advice:
        reason += f"; {advice}"
    return VaultError(
        f"Vault refused {request.method} {request.path} with {response.status}: {reason}", response.status
    )
