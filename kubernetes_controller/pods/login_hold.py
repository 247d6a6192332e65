"""The hold that keeps Pods from a state of the servers which the controller has not repaired yet.

While it lasts, the servers refuse the Pods' tokens, so their proxies keep the rules that they have.
"""

import uuid

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from model.errors import UnknownMethod

_AFTER_LOSS = "00000000-"
"""Begins the ID of a hold on empty servers. Those of a restore are random."""


def _path(method: str) -> str:
    return f"/v1/acl/login-hold/{method}"


async def read_hold(cluster: AsyncApiClient, method: str) -> str | None:
    """Return the ID of an auth method's hold, or ""; None from servers before 0.9. Raises ApiError."""
    try:
        hold = await cluster.get(_path(method))
    except ApiError as error:
        if not isinstance(error.cause, UnknownMethod):
            raise
        return None
    return None if hold is None else str(hold["ID"])


async def hold_new_method(cluster: AsyncApiClient, method: str) -> None:
    """Put an auth method on hold before it is created: the servers may have lost everything. Raises ApiError."""
    if await read_hold(cluster, method) == "":
        await cluster.put(_path(method), {"ID": _AFTER_LOSS + str(uuid.uuid4())[len(_AFTER_LOSS) :]})


def follows_loss(hold: str) -> bool:
    """Return whether a hold is that of `hold_new_method`, and not of a restore."""
    return hold.startswith(_AFTER_LOSS)


async def release_hold(cluster: AsyncApiClient, method: str, hold: str) -> bool:
    """End a hold, and ask for one after each restore; False if there is another one now. Raises ApiError."""
    return bool(await cluster.put(_path(method), {"PreviousID": hold}))
