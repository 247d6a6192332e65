"""Errors of cloud queries."""


class CloudError(Exception):
    """A query to a cloud failed; the text contains the request and the reason, and no secret."""
