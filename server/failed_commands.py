"""Commands that failed unexpectedly, and how servers treat them consistently.

Every server applies the same log, so a command must have the same result on each. Expected errors are `RpcError`s. Any
other may be local to this server, such as running out of memory, and continuing would let the servers' states diverge.
The server therefore records the command and stops, and rebuilds its state from disk when it restarts. A command that
then fails again in the same way fails on every server, and from then on the failure is its result.
"""

import json
import logging
from pathlib import Path

from model.durable_files import write_atomically

log = logging.getLogger("lictor.fsm")

LOCAL_ERRORS = (MemoryError, OSError)
"""Errors that do not depend on the command, however often they occur."""
MAX_COMMANDS = 64
"""Maximum commands that are stored."""


class FailedCommands:
    """The commands that failed here, by log index.

    Without a file (the state is in memory only) there is no other server to diverge from, and every failure is the
    command's result.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._errors: dict[str, str] = {}
        if path is not None:
            try:
                saved = json.loads(path.read_bytes())
                self._errors = {str(index): str(kind) for index, kind in saved.items()}
            except FileNotFoundError:
                pass
            except (OSError, ValueError, AttributeError) as error:
                log.warning("cannot read a file: file=%s error=%s", path, error)  # At worst the server stops once more.

    def is_deterministic(self, index: int, error: Exception) -> bool:
        """Return whether an unexpected error is the result of the command at `index`; if not, this server must stop."""
        if self._path is None or (
            self._errors.get(str(index)) == _error_name(error) and not isinstance(error, LOCAL_ERRORS)
        ):
            return True
        self._errors[str(index)] = _error_name(error)
        latest = dict(sorted(self._errors.items(), key=lambda item: int(item[0]))[-MAX_COMMANDS:])
        try:
            write_atomically(self._path, json.dumps(latest).encode())
        except OSError as failure:
            log.error("cannot store the failed command: error=%s", failure)
        return False


def _error_name(error: Exception) -> str:
    return type(error).__name__
