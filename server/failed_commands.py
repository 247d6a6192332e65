"""Commands that failed unexpectedly, and how servers treat them consistently.

Every server applies the same log, so what a command gives must be the same on each. Errors that a command may have are
`RpcError`s. Any other may be this server's alone, because its memory is full, say; to go on would let the servers'
states differ. So the server notes the command and stops, and makes its state anew from its disk when it starts again. A
command that then fails once more in the same way fails on every server: from then on that is its result.
"""

import json
import logging
from pathlib import Path

from model.durable_files import write_atomically

log = logging.getLogger("lictor.fsm")

LOCAL_ERRORS = (MemoryError, OSError)
"""Errors that do not depend on the command, however often they occur."""
MAX_COMMANDS = 64
"""Limit of the commands that are stored."""


class FailedCommands:
    """The commands that failed here, by their place in the log. Without a file there is no other server to differ from
    (the state is in memory only), and every failure is the command's result."""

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
