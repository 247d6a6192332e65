"""Logs notices about unknown senders, rate-limited so that they cannot flood the log."""

from collections.abc import Callable

from gossip.interface import Notice

REPEAT_INTERVAL = 30.0
"""Seconds for which a notice about the same subject is not repeated."""
MAX_SUBJECTS = 64


class NoticeThrottle:
    """Passes notices to `warn`: each subject once per interval, and few subjects at a time."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._last_times: dict[str, float] = {}

    def report(self, notice: Notice, now: float) -> None:
        """Pass a notice on, unless its subject was reported recently or there are too many subjects."""
        for subject, when in list(self._last_times.items()):
            if now - when >= REPEAT_INTERVAL:
                del self._last_times[subject]
        if notice.about not in self._last_times and len(self._last_times) < MAX_SUBJECTS:
            self._last_times[notice.about] = now
            self._warn(f"memberlist: {notice.text}")
