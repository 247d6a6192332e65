"""Watch topics for ACLs: replies depend on permissions as well as on rows."""

from model.store.watches import Topic

ANONYMOUS_SECRET = "anonymous"
"""The secret of the token used for requests without one."""
RIGHTS_TOPIC: Topic = ("acl",)
"""Touched by changes that may affect the permissions of many tokens: policies, roles, a new default."""


def token_topic(secret: str) -> Topic:
    """Return the topic that is touched when a change to a token's own row affects its permissions."""
    return ("acl", secret or ANONYMOUS_SECRET)
