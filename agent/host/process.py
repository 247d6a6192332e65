"""Settings of the agent's process: garbage collection, the PID file."""

import gc
import os
from pathlib import Path

from model.durable_files import make_directory
from model.go.errors import go_text


def disable_garbage_collection() -> None:
    """Disable garbage collection before the agent's modules are loaded, until the agent has started.

    Collections would take a seventh of the startup time and find hardly any garbage.
    """
    gc.disable()


def write_pid_file(path: str) -> None:
    """Write this process's ID. Raises OSError with a readable text."""
    try:
        file = Path(path)
        make_directory(file.parent)
        file.write_text(f"{os.getpid()}")
    except OSError as error:
        raise OSError(f"could not create PID file: {go_text(error)}") from None


def remove_pid_file(path: str) -> None:
    """Remove the file if it still contains this process's ID. A pipe or terminal stays: reading it would block."""
    try:
        file = Path(path)
        if file.is_file() and file.read_text().strip() == str(os.getpid()):
            file.unlink()
    except OSError:
        pass  # Already removed.
