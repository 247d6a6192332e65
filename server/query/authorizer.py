"""The interface by which endpoints check the permissions of a token."""

from typing import Protocol

from model.acl.authorizer import ALLOW_ALL, Authorizer
from server.query.context import Context

__all__ = ["Authorizer", "CallArgs", "authorizer"]


class CallArgs(Protocol):
    """The arguments of a call, as far as they decide its permissions."""

    @property
    def token(self) -> str:
        """The secret of the caller's token."""


def authorizer(context: Context, args: CallArgs) -> Authorizer:
    """Return the permissions of a call. Every endpoint starts here, so its checks name only resources.

    Raises RpcError when access control is enabled and no token has this secret.
    """
    resolver = context.acl
    return resolver.authorizer(args.token) if resolver.settings.enabled else ALLOW_ALL
