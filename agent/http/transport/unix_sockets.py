"""The files of the Unix sockets at which the agent listens."""

import errno
import os
import socket
import stat
from pathlib import Path

from agent.config.settings import UnixSockets

UNIX = "unix://"


def bind_unix(path: Path, settings: UnixSockets) -> socket.socket:
    """Return a socket bound to a file with the owner and mode of the settings; a stale one is replaced.

    Raises OSError, including if the file is not a socket or another process is listening on it.
    """
    remove_stale(path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.setblocking(False)
        listener.bind(str(path))
        # Clients cannot connect before `listen`, so there is no moment with wider permissions.
        if settings.mode is not None:
            path.chmod(settings.mode)
        if settings.group is None:
            _drop_inherited_group(path)
        if settings.user is not None or settings.group is not None:
            os.chown(
                path,
                settings.user if settings.user is not None else -1,
                settings.group if settings.group is not None else -1,
            )
    except BaseException:
        listener.close()
        raise
    return listener


def _drop_inherited_group(path: Path) -> None:
    """Give a socket the agent's group if a setgid directory has given it another, which that would let connect."""
    status = path.stat()
    if status.st_gid != os.getegid() and status.st_mode & stat.S_IWGRP and not status.st_mode & stat.S_IWOTH:
        os.chown(path, -1, os.getegid())


def remove_stale(path: Path) -> None:
    """Remove a socket's file. Raises OSError if it is not a socket, or if a process is listening on it."""
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise OSError("the file exists and is not a socket")
    probe = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        probe.settimeout(1.0)
        probe.connect(str(path))
    except ConnectionRefusedError:
        path.unlink(missing_ok=True)
    except TimeoutError:
        raise OSError(errno.EADDRINUSE, "another process listens there") from None
    else:
        raise OSError(errno.EADDRINUSE, "another process listens there")
    finally:
        probe.close()
