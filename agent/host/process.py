"""Settings of the agent's process: garbage collection, the PID file."""

import contextlib
import errno
import gc
import logging
import os
from pathlib import Path

from model.durable_files import make_directory
from model.go.errors import go_text

log = logging.getLogger("lictor.agent")


def disable_garbage_collection() -> None:
    """Disable garbage collection before the agent's modules are loaded, until the agent has started.

    Collections would take a seventh of the startup time and find hardly any garbage.
    """
    gc.disable()


def write_pid_file(path: str) -> None:
    """Write this process's ID. Raises OSError with a readable text, except on a full disk: the agent works there."""
    try:
        file = Path(path)
        make_directory(file.parent)
        file.write_text(f"{os.getpid()}")
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise OSError(f"could not create PID file: {go_text(error)}") from None
        log.warning("running without a PID file: error=%s", go_text(error))
        with contextlib.suppress(OSError):
            os.unlink(path)


def remove_pid_file(path: str) -> None:
    """Remove the file if it still contains this process's ID. A pipe or terminal stays: reading it would block."""
    try:
        file = Path(path)
        if file.is_file() and file.read_text().strip() == str(os.getpid()):
            file.unlink()
    except OSError:
        pass  # Already removed.
