"""A signal counts once, also if it arrives while the loop is reading another one."""

import signal
import subprocess
import sys

import pytest

from eventloop.signals import handle_signal
from tests.support.waiting import until_async

PROGRAM = """
import asyncio, signal, socket, sys, uvloop
from eventloop.signals import handle_signal

async def main():
    handled, receive = [], socket.socket.recv
    handle_signal(signal.SIGTERM, handled.append, "SIGTERM")
    signal.signal(signal.SIGPROF, lambda *_: None)

    def receive_all_but_sigterm(self, size):
        try:
            return receive(self, size)
        except BlockingIOError:  # The loop has read all that there was.
            socket.socket.recv = receive
            signal.raise_signal(signal.SIGTERM)
            raise

    socket.socket.recv = receive_all_but_sigterm
    signal.raise_signal(signal.SIGPROF)
    for _ in range(20):
        await asyncio.sleep(0.001)
    print(*handled, flush=True)

globals()[sys.argv[1]].run(main())
signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.parametrize("library", ["uvloop", "asyncio"])
def test_one_signal_runs_its_callback_once_and_a_late_one_is_no_error(library):
    result = subprocess.run([sys.executable, "-c", PROGRAM, library], capture_output=True, text=True, check=False)
    assert result.stdout.split() == ["SIGTERM"] and not result.stderr


async def test_a_signal_that_the_loop_has_not_handled_yet_goes_to_a_new_callback():
    handled = []
    handle_signal(signal.SIGUSR2, handled.append, "old")
    signal.raise_signal(signal.SIGUSR2)
    handle_signal(signal.SIGUSR2, handled.append, "new")
    await until_async(lambda: handled)
    assert handled == ["new"]
