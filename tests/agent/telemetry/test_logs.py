"""Log lines with untrusted content stay single, bounded and never rejected; also floods and unexpected errors."""

import json
import logging
import sys

import pytest

from agent.telemetry.logs import MAX_MESSAGE, InternalErrorCounter, JsonFormatter, LineFormatter, RateLimitFilter


def record(message: str, *arguments: object, failed: bool = False) -> logging.LogRecord:
    try:
        raise ValueError("the\n\udcffreason")
    except ValueError:
        info = sys.exc_info() if failed else None
    return logging.LogRecord("lictor.agent.test", logging.WARNING, "file", 1, message, arguments, info)


@pytest.mark.parametrize("formatter", [LineFormatter(), JsonFormatter()])
def test_untrusted_text_cannot_forge_a_line(formatter: logging.Formatter) -> None:
    line = formatter.format(record("from %s", "a\n2026-01-01 [INFO] b\x1b[31m\u2028\udcff\x85\u202e"))
    assert len(line.splitlines()) == 1
    line.encode("utf-8")
    assert "\x1b" not in line and "\u202e" not in line and "2026-01-01 [INFO] b" in line


def test_a_line_is_bounded() -> None:
    line = LineFormatter().format(record("%s", "x" * 100_000))
    assert len(line) < MAX_MESSAGE + 200 and line.endswith(f"... ({100_000 - MAX_MESSAGE} more characters)")


def test_unexpected_errors_are_labelled_and_counted() -> None:
    count = InternalErrorCounter()
    assert count.filter(record("a plain line")) and count.count == 0
    assert count.filter(record("it failed", failed=True)) and count.count == 1
    text = LineFormatter().format(record("it failed", failed=True))
    assert ": internal error: it failed\nTraceback" in text
    text.encode("utf-8")
    body = json.loads(JsonFormatter().format(record("it failed", failed=True)))
    assert body["@message"] == "internal error: it failed" and "ValueError" in body["stacktrace"]


def test_a_flood_is_suppressed_and_reported() -> None:
    now = 100.0
    floods = RateLimitFilter(max_records=3, period=10, clock=lambda: now)
    assert [floods.filter(record("from %d", number)) for number in range(5)] == [True, True, True, False, False]
    assert floods.filter(record("another"))
    now = 111.0
    later = record("from %d", 9)
    assert floods.filter(later)
    assert LineFormatter().format(later).endswith("from 9 (2 more like this were suppressed)")
    again = record("from %d", 10)
    assert floods.filter(again) and LineFormatter().format(again).endswith("from 10")
