"""Watch topics of access control: replies depend on rights, besides their rows."""

from model.store.tables import Topic

ANONYMOUS_SECRET = "anonymous"
"""The secret of the token of whoever brings none."""
RIGHTS_TOPIC: Topic = ("acl",)
"""Touched by changes that may affect the rights of many tokens: policies, roles, a new default."""


def token_topic(secret: str) -> Topic:
    """Return the topic that is touched when the rights of one token change by its own row."""
    return ("acl", secret or ANONYMOUS_SECRET)
