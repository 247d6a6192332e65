"""The interface by which endpoints check the permissions of a token."""

from typing import TYPE_CHECKING

from model.acl.authorizer import ALLOW_ALL, Authorizer

if TYPE_CHECKING:
    from server.query.context import Context

__all__ = ["Authorizer", "authorizer"]


def authorizer(context: "Context", token: str) -> Authorizer:
    """Return the permissions of a token. Every endpoint starts here.

    Raises RpcError when access control is enabled and no token has this secret.
    """
    resolver = context.acl
    return resolver.authorizer(token) if resolver.settings.enabled else ALLOW_ALL
