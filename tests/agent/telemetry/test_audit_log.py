"""The queue and the sinks of audit events."""

import asyncio
import logging
import os
import resource
import threading
from pathlib import Path

import pytest

from agent.config.load import load_config
from agent.config.settings import AuditSink, LogFile
from agent.telemetry import audit_log
from agent.telemetry.audit_log import AuditError, AuditLog


@pytest.fixture
def log(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> pytest.LogCaptureFixture:
    logger = logging.getLogger("lictor")
    monkeypatch.setattr(logger, "propagate", True)
    caplog.set_level(logging.INFO, "lictor.agent.audit")
    return caplog


def _sink(folder: Path) -> AuditSink:
    return AuditSink("one", LogFile(path=f"{folder}/audit.json"))


def test_events_that_do_not_fit_on_the_disk_are_dropped_whole(tmp_path: Path, log: pytest.LogCaptureFixture) -> None:
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    events = AuditLog([_sink(tmp_path)])
    resource.setrlimit(resource.RLIMIT_FSIZE, (25, before[1]))  # The second event would fit only in part.
    try:
        for number in range(3):
            events.add({"number": number})
        events.close()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    (file,) = tmp_path.glob("audit-*.json")
    assert file.read_text() == '{"number":0}\n'
    assert events.dropped == 2
    assert [record.getMessage() for record in log.records] == [
        "cannot write audit events, dropping them: sink=one error=file too large",
        "audit events are missing: sink=one dropped=2",
    ]


def test_a_slow_disk_never_blocks_the_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, log: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_log, "MAX_QUEUED", 2)
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    monkeypatch.setattr(audit_log, "_open_output", lambda sink: pipe.open("wb", buffering=0))
    events = AuditLog([_sink(tmp_path)])
    large = {"text": "x" * (1 << 20)}  # More than a pipe holds, so that the thread waits in the first event.
    events.add(large)
    while events._sinks[0]._queue.qsize():
        threading.Event().wait(0.001)
    for _ in range(5):
        events.add(large)
    assert events.dropped == 3
    assert "audit events arrive faster than they can be written: sink=one dropped=1" in log.text
    os.close(reader)  # Ends the thread's writes.
    events.close()


async def test_a_hung_disk_blocks_neither_the_event_loop_nor_other_sinks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = os.pipe()
    hanging = AuditSink("hanging", LogFile(path=f"/dev/fd/{writer}"))
    enforced = AuditSink("enforced", LogFile(path=f"{tmp_path}/audit.json"), is_enforced=True)
    large = {"text": "x" * (1 << 20)}  # More than a pipe holds.
    tolerant, strict = AuditLog([hanging, enforced]), AuditLog([AuditSink("strict", hanging.file, is_enforced=True)])
    monkeypatch.setattr(audit_log, "WRITE_TIMEOUT", 60.0)
    waiting = asyncio.create_task(strict.record(large))
    await tolerant.record(large)
    assert _count_lines(tmp_path) == 1 and not waiting.done()
    monkeypatch.setattr(audit_log, "WRITE_TIMEOUT", 0.01)
    with pytest.raises(AuditError, match="sink strict: the disk has not responded"):
        await strict.record({})
    monkeypatch.setattr(audit_log, "MAX_QUEUED", 1)
    with pytest.raises(AuditError, match="sink strict: events arrive faster"):
        await strict.record({})
    waiting.cancel()
    os.close(reader)  # Ends the threads' writes.
    os.close(writer)
    tolerant.close()
    strict.close()


def _count_lines(folder: Path) -> int:
    return sum(file.read_text().count("\n") for file in folder.glob("audit-*.json"))


@pytest.mark.parametrize("value", ["true", "false"])
def test_rpc_enabled_is_accepted_with_a_warning(value: str) -> None:
    _, warnings = load_config(["-dev", "-hcl", f"audit {{ rpc_enabled = {value} }}"])
    assert [warning for warning in warnings if "audit.rpc_enabled has no effect" in warning]
