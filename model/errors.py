"""Errors that cross the wire as text, and the well-known texts that clients look for.

Followers and clients each add a prefix to the leader's text, so texts nest: always compare with `in`.
"""


class RpcError(Exception):
    """A failed call; `text` is sent to the client unchanged."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def contains(self, text: str) -> bool:
        """Return whether a well-known text is part of this error."""
        return text in self.text

    @property
    def is_denied(self) -> bool:
        """Whether the token lacks a permission, or is unknown."""
        return self.contains(PERMISSION_DENIED) or self.contains(ACL_NOT_FOUND)


class UnreadableCommand(RpcError):
    """A log command that this version cannot apply as intended."""


class StaleCommand(RpcError):
    """A command was validated against rows that have changed since, so it had no effect."""


HISTORY_UNAVAILABLE = "The history of keys is not available"
NO_LEADER = "No cluster leader"
NOT_READY_FOR_CONSISTENT_READS = "Not ready to serve consistent reads"
NO_SERVERS = "No known Consul servers"
UNKNOWN_METHOD = "rpc: can't find "
"""The start of the error for a method that a server of another release does not have."""
NO_PATH_TO_DATACENTER = "No path to datacenter"
RATE_LIMITED = "RPC rate limit exceeded"
RETRY_IN = "retry in "
"""Precedes the seconds after which a rate-limited call may succeed."""
TOO_MANY_READS = "rate limit exceeded, try again later or against a different server"
TOO_MANY_WRITES = "rate limit exceeded for operation that can only be performed by the leader, try again later"
ACL_NOT_FOUND = "ACL not found"
AUDIT_UNAVAILABLE = "The request is refused, as the audit log cannot record it"
TOKEN_NOT_FOUND = f"token does not exist: {ACL_NOT_FOUND}"
NOT_BOOTSTRAPPED = (
    f"ACL system must be bootstrapped before making any requests that require authorization: {ACL_NOT_FOUND}"
)
BOOTSTRAP_NOT_ALLOWED = "ACL bootstrap no longer allowed"
PERMISSION_DENIED = "Permission denied"
ACL_DISABLED = "ACL support disabled"
QUERY_NOT_FOUND = "Query not found"
SIGN_RATE_LIMITED = "Rate limit reached, try again later"
CONNECT_NOT_ENABLED = "Connect must be enabled in order to use this endpoint"
INTENTION_NOT_FOUND = "Intention not found"
PEERING_DISABLED = "peering must be enabled to use this endpoint"
