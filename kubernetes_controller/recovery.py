"""Heals servers that were restored from a snapshot, or have lost their data (`docs/decisions/kubernetes-recovery.md`).

A term of the leading controller begins with comparing everything, so a new term is all that the repair takes.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping

from kubernetes_controller.context import ControllerContext
from kubernetes_controller.kept_objects import object_path, read_or_create
from kubernetes_controller.pods.login_hold import hold_new_method, read_hold, release_hold
from kubernetes_controller.secrets import TRUST, TRUST_SECRET, decode_secret, encode_secret

log = logging.getLogger("lictor.kubernetes")

POLL_INTERVAL = 1.0
"""Seconds between two reads of the hold."""
LOG_EVERY = 30
"""A hold that lasts is logged once in this many reads."""


class HoldKeeper:
    """Ends the hold that a term has begun with once the term's work is done, and the term if there is another hold."""

    def __init__(self, context: ControllerContext, repairs: Mapping[str, Callable[[], bool]]) -> None:
        """`repairs` say whether each part of the state has been written."""
        self._cluster = context.cluster
        self._method = context.settings.auth_method
        self._creates_method = context.settings.reviewer is not None
        self._repairs = repairs
        self._hold = ""
        self._is_released = False
        self._polls = 0
        self.term_ended = asyncio.Event()
        """Set when the servers' state has been replaced since `begin`."""
        if self._method:
            context.reconciler.add_singleton("releasing the Pods' logins", self._poll, resync=POLL_INTERVAL)

    async def begin(self) -> None:
        """Read the hold; call it before anything else reads the servers. Raises ApiError."""
        if not self._method:
            return
        if self._creates_method and await self._cluster.get(f"/v1/acl/auth-method/{self._method}") is None:
            await hold_new_method(self._cluster, self._method)
        self._hold = await read_hold(self._cluster, self._method) or ""

    async def _poll(self) -> None:
        hold = await read_hold(self._cluster, self._method)
        if hold is None or (self._is_released and not hold):
            return
        if hold and hold != self._hold:
            log.warning("the servers' state was replaced; writing all that Kubernetes has again")
            self.term_ended.set()
        elif pending := [name for name, is_done in self._repairs.items() if not is_done()]:
            self._polls += 1
            if hold and self._polls % LOG_EVERY == 0:
                log.warning("Pods get no configuration until these are written: %s", ", ".join(pending))
        else:
            self._is_released = await release_hold(self._cluster, self._method, hold)
            if hold and self._is_released:
                log.info("the servers have all that Kubernetes has; Pods may log in")


def keep_trust(context: ControllerContext) -> None:
    """Add the work that copies the mesh's CA to a Secret, from which servers without data continue the same mesh."""

    async def store(export: str | None) -> None:
        if not export:  # The servers have no root yet, or are older than 0.9.
            return
        secret = await read_or_create(context.api, "Secret", context.home, TRUST_SECRET)
        if decode_secret(secret).get(TRUST) != export:
            path = object_path("Secret", context.home, TRUST_SECRET)
            await context.api.merge(path, {"data": encode_secret({TRUST: export})})
            log.info("stored the mesh's CA: secret=%s", TRUST_SECRET)

    context.watch_query("/v1/connect/ca/export", store, "10s")
