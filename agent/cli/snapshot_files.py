"""Downloads snapshots into files, for `snapshot save` and the snapshot agent."""

import os
from collections.abc import Callable
from typing import BinaryIO

from http_client.api.blocking import ApiClient
from server.snapshot_archive import ArchiveMeta, verify_archive

CHUNK_SIZE = 1 << 20


def download(
    api: ApiClient, target: BinaryIO, write: Callable[[bytes], object] | None = None, only_namespace: str = ""
) -> ArchiveMeta:
    """Write a snapshot to an empty file, through `write` if there is one, and verify it.

    Raises ApiError, OSError, ArchiveError.
    """
    with api.stream("/v1/snapshot", {"only-namespace": only_namespace}) as response:
        while chunk := response.read(CHUNK_SIZE):
            (write or target.write)(chunk)
    target.seek(0)
    return verify_archive(target)


def open_private(path: str, flags: int) -> int:
    """Open a file that only its owner can read: snapshots contain tokens and the CA's key."""
    number = os.open(path, flags, 0o600)
    os.fchmod(number, 0o600)  # The file may exist from an earlier attempt.
    return number
