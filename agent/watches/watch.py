"""The logic of a watch: its next request, which results reach the handler, and when to retry. Sans-IO."""

import json
from typing import Any, NamedTuple

from agent.config.definitions.watch_types import WatchQuery
from eventloop.backoff import Backoff, quadratic
from model.go.text import escape_json

RETRY_INTERVAL = 5.0
MAX_RETRY_INTERVAL = 180.0
POLL_INTERVAL = 1.0
"""Seconds between requests whose responses have nothing to block on."""
_NO_RESULT = object()


class Outcome(NamedTuple):
    """What follows a request: an error to report or input for the handler, if any, and then a pause in seconds."""

    error: str = ""
    data: bytes = b""
    last_index: int = 0
    pause: float = 0.0


class Watch:
    """The state of one watch. Its driver requests `params`, and passes on the response or the error."""

    def __init__(self, query: WatchQuery) -> None:
        self._query = query
        self._position: dict[str, Any] = {}
        """The parameter that makes the next request block."""
        self._last_result: Any = _NO_RESULT
        self._backoff = Backoff(RETRY_INTERVAL, MAX_RETRY_INTERVAL, growth=quadratic)

    @property
    def params(self) -> dict[str, Any]:
        """The parameters of the next request."""
        return self._query.params | self._position

    def on_error(self, error: str) -> Outcome:
        """Handle a failed request."""
        self._position = {}
        return Outcome(error, pause=self._backoff.next_delay())

    def on_response(self, status: int, body: bytes, index: int) -> Outcome:
        """Handle a response, whose `index` is 0 if it has none."""
        is_missing_key = status == 404 and self._query.path.startswith("/v1/kv/")
        if status != 200 and not is_missing_key:
            text = body.decode("utf-8", "replace").strip()
            return self.on_error(f"Unexpected response code: {status} ({text[:500]})")
        try:
            result = self._query.convert(json.loads(body) if status == 200 else None)
            self._position = self._next_position(result, index)
            data = self._take_change(result)
        except (ValueError, LookupError, TypeError) as error:
            return self.on_error(f"Invalid response: {error}")
        self._backoff.reset()
        return Outcome(data=data, last_index=index, pause=0.0 if self._position or index else POLL_INTERVAL)

    def _next_position(self, result: Any, index: int) -> dict[str, Any]:
        if self._query.blocks_on == "hash":
            return {"hash": result["ContentHash"]}
        was_restored = self._query.blocks_on == "index" and index < self._position.get("index", 0)
        return {"index": index} if index and not was_restored else {}

    def _take_change(self, result: Any) -> bytes:
        """Return the handler's input; empty if it has seen everything."""
        previous, self._last_result = self._last_result, result
        if result == previous:
            return b""
        if self._query.blocks_on == "event" and previous is not _NO_RESULT:
            seen = {event["ID"] for event in previous}
            result = [event for event in result if event["ID"] not in seen]
            if not result:
                return b""
        text = json.dumps(result, separators=(",", ":"), ensure_ascii=False)
        return escape_json(text).encode("utf-8", "replace") + b"\n"
