"""Events on objects: what `kubectl describe` shows below them."""

import hashlib
import logging
import time

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.objects import Metadata, timestamp

log = logging.getLogger("lictor.kubernetes")

MAX_REMEMBERED = 10_000
RENEWAL = 1800
"""Seconds after which a lasting event is recorded again; by default Kubernetes deletes events after an hour."""
MAX_MESSAGE = 1000
"""Maximum characters per message; Kubernetes accepts at most 1,024."""


class EventRecorder:
    """Records each event of an object once."""

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api
        self._recorded: dict[str, None] = {}

    async def warn(
        self, kind: str, version: str, about: Metadata, reason: str, text: str, is_lasting: bool = False
    ) -> None:
        """Record a warning event on an object. `reason` is one word in CamelCase.

        One that `is_lasting` does not expire as long as the call is repeated.
        """
        period = int(time.time() // RENEWAL) if is_lasting else ""
        digest = hashlib.sha256(f"{about.uid}{reason}{text}{period}".encode()).hexdigest()[:16]
        if digest in self._recorded:
            return
        now = timestamp()
        event = {
            # The same text gets the same name, so that a restarted controller does not repeat the event.
            "metadata": {"name": f"{about.name[:200]}.{digest}", "namespace": about.namespace or "default"},
            "involvedObject": {
                "apiVersion": version,
                "kind": kind,
                "name": about.name,
                "namespace": about.namespace,
                "uid": about.uid,
            },
            "type": "Warning",
            "reason": reason,
            "message": text[:MAX_MESSAGE],
            "source": {"component": "lictor"},
            "reportingComponent": "lictor",
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        try:
            await self._api.create(f"/api/v1/namespaces/{about.namespace or 'default'}/events", event)
        except KubernetesError as error:
            if error.status != 409:
                log.warning("%s %s/%s: %s (no event: %s)", kind, about.namespace, about.name, text, error)
                return
        if len(self._recorded) >= MAX_REMEMBERED:
            self._recorded.pop(next(iter(self._recorded)))
        self._recorded[digest] = None
