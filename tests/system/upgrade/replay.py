"""Applies logs, read from standard input, with the code that is on the path, and writes out the result of each.

    env PYTHONPATH=CHECKOUT python -P tests/system/upgrade/replay.py <LOGS >STATES

LOGS is a msgpack list of logs, each a list of commands. STATES has for each log the numbers of the commands that were
refused, and the state as the records of a snapshot.
"""

import io
import sys
from typing import Any

import msgpack

from model.errors import RpcError
from server.fsm import Fsm


def replay(log: list[bytes]) -> tuple[list[int], bytes]:
    """The commands that were refused, and the state."""
    fsm, refused = Fsm(), []
    for index, command in enumerate(log, 1):
        result: Any
        try:
            result = fsm.apply(index, 1, command)
        except RpcError:
            result = False
        if result is False:
            refused.append(index)
    state = io.BytesIO()
    fsm.export()(state)
    return refused, state.getvalue()


if __name__ == "__main__":
    sys.stdout.buffer.write(msgpack.packb([replay(log) for log in msgpack.unpackb(sys.stdin.buffer.read())]))
