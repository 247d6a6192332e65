"""Downloads, opens and uploads snapshot files."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO

from agent.cli.errors import CommandError
from agent.cli.progress import format_megabytes, show_progress
from agent.cli.snapshots.encryption import decrypt, encrypt
from http_client.api.blocking import ApiClient
from model.go.errors import go_text
from server.snapshot_archive import ArchiveMeta, verify_archive

CHUNK_SIZE = 1 << 20
_AGE_HEADERS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")


def download(
    api: ApiClient, file: BinaryIO, write: Callable[[bytes], object] | None = None, only_namespace: str = ""
) -> ArchiveMeta:
    """Write a snapshot to an empty file, through `write` if there is one, and verify it.

    Raises ApiError, OSError, ArchiveError.
    """
    with api.stream("/v1/snapshot", {"only-namespace": only_namespace}) as response:
        while chunk := response.read(CHUNK_SIZE):
            (write or file.write)(chunk)
    file.seek(0)
    return verify_archive(file)


@contextlib.contextmanager
def encrypted_for(
    recipients: Sequence[Any], file: BinaryIO, directory: Path | str, write: Callable[[bytes], object] | None = None
) -> Iterator[BinaryIO]:
    """Provide a file whose content ends up in `file`, encrypted through `write` if there are recipients.

    Raises OSError.
    """
    if not recipients:
        yield file
        return
    with tempfile.TemporaryFile(dir=directory) as plain:
        yield plain
        encrypt(plain, file, list(recipients), write)


@contextlib.contextmanager
def open_snapshot(path: Path, identity_file: str) -> Iterator[BinaryIO]:
    """Provide a snapshot file, which is decrypted if necessary. Raises CommandError."""
    with contextlib.ExitStack() as stack:
        try:
            file = stack.enter_context(path.open("rb"))
            is_encrypted = file.peek().startswith(_AGE_HEADERS)
        except OSError as error:
            raise CommandError(f"Error opening snapshot file: {go_text(error)}") from None
        if is_encrypted and not identity_file:
            raise CommandError(f"{path} is encrypted: name the file with its private key in -identity-file")
        if not is_encrypted and file.seekable():
            yield file
            return
        plain = stack.enter_context(tempfile.TemporaryFile())
        if is_encrypted:
            decrypt(file, plain, identity_file)
        else:
            shutil.copyfileobj(file, plain)
        plain.seek(0)
        yield plain


def upload(api: ApiClient, file: BinaryIO) -> None:
    """Restore a snapshot; the client's token stays valid. Raises ApiError."""

    def describe() -> str:
        sent, size = file.tell(), os.fstat(file.fileno()).st_size
        if sent < size:
            return f"Restoring: {format_megabytes(sent)} of {format_megabytes(size)} sent"
        return "Restoring: waiting for the servers"

    file.seek(0)
    with show_progress(describe):
        api.request("PUT", "/v1/snapshot", {"keep-token": True}, file).require(200)


def open_private(path: str, flags: int) -> int:
    """Open a file that only its owner can read: snapshots contain tokens and the CA's key."""
    number = os.open(path, flags, 0o600)
    os.fchmod(number, 0o600)  # The file may exist from an earlier attempt.
    return number
