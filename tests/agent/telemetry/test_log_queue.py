"""Logging never waits for its destination, and never drops lines silently."""

import logging
import threading

import pytest

from agent.telemetry import log_queue
from agent.telemetry.log_queue import QueuedHandler


class StalledOutput:
    def __init__(self) -> None:
        self.resumed = threading.Event()
        self.data = b""

    def write(self, data: bytes) -> None:
        assert self.resumed.wait(60)
        self.data += data

    def close(self) -> None:
        pass


def test_a_stalled_destination_drops_lines_and_counts_them(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(log_queue, "MAX_QUEUED_BYTES", 20)
    output = StalledOutput()
    handler = QueuedHandler("test", output)
    for number in range(10, 110):
        handler.handle(logging.makeLogRecord({"msg": f"{number:03}"}))
    with monkeypatch.context() as patch:
        patch.setattr(log_queue, "STALL_TIMEOUT", 0.01)
        handler.flush()
    assert not output.data
    assert caplog.messages == ["A log destination is too slow, dropping lines: destination=test"]
    monkeypatch.setattr(log_queue, "STALL_TIMEOUT", 60)
    output.resumed.set()
    handler.close()
    assert output.data == b"010\n011\n012\n013\n014\n"
    assert caplog.messages[1:] == ["Log lines were dropped: destination=test count=95"]
