"""Stands for a `lictor` that `fork_server.py` has forked: passes signals on, and exits with the same code.

A program: `python -I -S stand_in.py SOCKET [WORD …]`. It runs for each command of the recorded conversations, so it
imports only what costs nothing: `socket`, `signal` and `json` would take three times as long as all the rest.
"""

import _signal
import _socket
import os
import sys

PASSED_ON = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM, _signal.SIGUSR1)


def main() -> None:
    """Have the command run, and end as it ends."""
    connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    connection.connect(sys.argv[1])
    request = {"words": ["lictor", *sys.argv[2:]], "environment": dict(os.environ), "folder": os.getcwd()}
    passed = (0, 1, 2, os.open("/proc/self/ns/net", os.O_RDONLY))
    numbers = b"".join(number.to_bytes(4, sys.byteorder) for number in passed)
    connection.sendmsg([repr(request).encode()], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, numbers)])
    process = int(connection.recv(32))
    for number in PASSED_ON:
        _signal.signal(number, lambda received, _: os.kill(process, received))
    code = int(connection.recv(32) or 1)
    if code < 0:
        _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    sys.exit(code)


main()
