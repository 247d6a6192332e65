"""The cluster's `rate-limit` entries: applying them to a server's limits, validating them, and expiring them."""

import asyncio
import logging

from model.errors import LockOut, RpcError
from model.go.durations import SECOND
from model.kinds import EntryKind
from model.load import USAGE
from model.namespaces import ANY_NAMESPACE, stored
from model.store import topics
from model.store.watches import Watch
from model.structs.config_entries import GlobalRateLimitConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from server.endpoints.mesh.entry_changes import copy_entry
from server.fsm import Fsm
from server.query.authorizer import find_home
from server.query.context import Context
from server.request_limits import RequestLimits

log = logging.getLogger("lictor.leader")

MAX_LIMITS = 100
"""Maximum entries, as each call is compared with all of them."""
MIN_GLOBAL_RATE = 1.0
"""Minimum global limit in calls per second; below it the cluster would be unusable, even for operators."""


class EntryWatch(Watch):
    """Applies the `rate-limit` entries of the state to the limits, now and after each change."""

    __slots__ = ("_fsm", "_limits")

    def __init__(self, fsm: Fsm, limits: RequestLimits) -> None:
        super().__init__()
        self.track(topics.entries_of_kind(EntryKind.RATE_LIMIT))
        self._fsm = fsm
        self._limits = limits
        fsm.store.watches.add(self)  # Shared by all stores, including a restored one.
        self._update()

    def fire(self) -> None:
        """Read the entries soon. Called while a command is applied."""
        asyncio.get_running_loop().call_soon(self._update)

    def _update(self) -> None:
        self._limits.apply_entries(self._fsm.store.config_entries.list_kind(EntryKind.RATE_LIMIT)[0])


def check_limit(context: Context, token: str, entry: GlobalRateLimitConfigEntry) -> None:
    """Raise RpcError for a limit that would lock out the operator who sets it, or that could have no effect."""
    config, match, end = entry.config, entry.match, entry.expiration_time
    assert config is not None
    if end is not None and end.seconds <= context.now_nanoseconds() // SECOND:
        raise RpcError("the ExpirationTime of the limit has already passed")
    is_strict = any(rate is not None and rate < MIN_GLOBAL_RATE for rate in (config.read_rate, config.write_rate))
    if match is None:
        if is_strict:
            raise LockOut.with_text(
                "this limit would lock out all callers, including you: allow all callers at least 1 call per second"
            )
        return
    namespaces = context.fsm.store.namespaces
    if match.namespace:
        namespaces.require_enabled("a limit cannot have Match.Namespace")
    if match.namespace != ANY_NAMESPACE:
        namespaces.require_writable(stored(match.namespace))
    names = {row.name for row in context.fsm.store.config_entries.list_kind(EntryKind.RATE_LIMIT)[0]}
    if entry.name not in names and len(names) >= MAX_LIMITS:
        raise RpcError(f"there are already {MAX_LIMITS} limits: remove some first")
    if match.caller and context.acl.enabled and context.fsm.store.acl.token_by_secret(match.caller) is not None:
        raise RpcError("Match.Caller is the secret of a token: use its accessor ID, which `lictor top` shows")
    usage = USAGE.get()
    own_names = (context.acl.find_accessor(token), usage.address if usage is not None else "")
    if match.key or match.method or match.service:
        return
    if match.namespace and stored(match.namespace) != find_home(context, token):
        return
    if not match.caller and is_strict:
        raise LockOut.with_text(
            f"this limit would lock you out: {match.namespace} is your namespace. Allow it at least 1 call per second"
        )
    if match.caller and match.caller in own_names:
        raise LockOut.with_text(
            f"this limit would lock you out: {match.caller} is your own token or address. Limit only a method, a key "
            "or a service of it, or use another token, from another host"
        )


async def remove_expired_limits(context: Context) -> None:
    """Remove expired limits, which already have no effect. Raises RpcError, RaftError."""
    if context.primary_datacenter != context.datacenter:
        return  # The primary one removes them, and configuration is replicated from there.
    now = context.now_nanoseconds() // SECOND
    for entry in context.fsm.store.config_entries.list_kind(EntryKind.RATE_LIMIT)[0]:
        if entry.expiration_time is not None and entry.expiration_time.seconds < now:
            await copy_entry(context, ConfigEntryRequest("delete-cas", context.datacenter, entry))
            log.info("a rate limit has ended: name=%s", entry.name)
