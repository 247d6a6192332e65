"""The process that has imported all of `lictor`, and forks one that runs it for each request of `fork_client.py`."""

from __future__ import annotations

import ast
import contextlib
import ctypes
import gc
import importlib
import os
import select
import signal
import socket
import sys
from typing import NoReturn

from agent.cli.main import main

MAX_REQUEST = 1 << 17
"""Bytes of a command's arguments and environment."""
CLONE_NEWNET = 0x40000000
PR_SET_PDEATHSIG = 1
SYS_PIDFD_OPEN = 434
_libc = ctypes.CDLL(None)


def serve(orders: socket.socket) -> None:
    """Fork a process for each connection, and for each listener with its caller, that arrives at a socket."""
    for module in (
        "agent.cli.run",
        "agent.cli.commands.agent.start",
        "agent.http.transport.fallback",
        "agent.lifecycle",
        "agent.server_role",
        "mesh.documents.submissions",
        "server.raft.engine",
        "uvloop",
    ):
        importlib.import_module(module)
    gc.freeze()
    signal.signal(signal.SIGCHLD, _reap)
    while numbers := socket.recv_fds(orders, 1, 2)[1]:
        if os.fork() == 0:
            first, *caller = (socket.socket(fileno=number) for number in numbers)
            _serve_commands(first, *caller) if caller else _supervise(first)
        for number in numbers:
            os.close(number)


def _reap(*_: object) -> None:
    """Wait for children that have ended, so that their CPU time counts."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _serve_commands(listener: socket.socket, caller: socket.socket) -> NoReturn:
    """Fork a process for each command that connects, until the caller's end is closed."""
    os.setsid()
    while caller not in select.select([listener, caller], [], [])[0]:
        connection, _ = listener.accept()
        if os.fork() == 0:
            _supervise(connection)
        connection.close()
    os.killpg(0, signal.SIGKILL)
    raise AssertionError("unreachable")


def _supervise(connection: socket.socket) -> NoReturn:
    """Run `lictor` for a connected process; kill it if that process ends."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, descriptors, _, _ = socket.recv_fds(connection, MAX_REQUEST, 4)
    process = os.fork()
    if process == 0:
        _run(ast.literal_eval(request.decode()), descriptors)
    exited = _libc.syscall(SYS_PIDFD_OPEN, process, 0)  # conda-forge's Pythons lack `os.pidfd_open`.
    with contextlib.suppress(ConnectionError):
        connection.send(str(process).encode())
    if exited in select.select([exited, connection], [], [])[0]:
        _, status = os.waitpid(process, 0)
        with contextlib.suppress(ConnectionError):
            connection.send(str(os.waitstatus_to_exitcode(status)).encode())
    os._exit(0)


def _run(request: dict[str, object], descriptors: list[int]) -> NoReturn:
    """Become the command: its network, standard streams, arguments, environment and directory."""
    _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    os.setsid()
    *streams, namespace = descriptors
    with open("/proc/self/ns/net") as own:
        if not os.path.sameopenfile(namespace, own.fileno()) and _libc.setns(namespace, CLONE_NEWNET):
            raise OSError("cannot enter the caller's network namespace")
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    sys.stdin, sys.stdout, sys.stderr = open(0), open(1, "w"), open(2, "w")  # noqa: SIM115
    sys.argv, environment, folder = request["words"], request["environment"], request["folder"]
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    code = main()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)  # Tearing down all modules costs more than most commands.


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
