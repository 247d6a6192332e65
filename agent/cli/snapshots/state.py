"""Opens the state that a command checks: that of the snapshot in -snapshot, or else of the running cluster."""

import contextlib
import tempfile
from collections.abc import Iterator
from typing import BinaryIO, cast

from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.snapshots.files import download
from server.snapshot_archive import read_archive


@contextlib.contextmanager
def open_state(flags: Flags) -> Iterator[BinaryIO]:
    """Provide the records of the snapshot. Raises ApiError, ArchiveError, OSError."""
    with open(flags["snapshot"], "rb") if flags["snapshot"] else tempfile.TemporaryFile() as archive:
        if not flags["snapshot"]:
            download(create_client(flags), archive)
            archive.seek(0)
        with read_archive(archive)[1] as state:
            yield cast(BinaryIO, state)
