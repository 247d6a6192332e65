"""Where `snapshot agent` stores snapshots: directories, and buckets of S3, Azure and Google Cloud. Blocking."""

import contextlib
import errno
import os
import re
import shutil
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import BinaryIO, Protocol

from agent.cli.snapshots.files import CHUNK_SIZE, open_private
from agent.cli.snapshots.marker import require_marker
from agent.snapshot_agent.azure_blob import AzureContainer
from agent.snapshot_agent.buckets import Bucket
from agent.snapshot_agent.google_storage import GoogleBucket
from agent.snapshot_agent.s3 import S3Bucket
from agent.snapshot_agent.settings import AwsStorage, AzureBlobStorage, Destination, GoogleStorage
from http_client.clouds.api_requests import ErrorResponse
from http_client.clouds.errors import CloudError
from model.durable_files import sync_directory
from model.go.errors import go_text
from model.operating_system import sync_file

_NAME = re.compile(r"consul-([1-9][0-9]{18})\.snap")
"""The agent's file names contain nanoseconds since 1970. Files with other numbers, such as dates, do not match."""
_PARTIAL = ".partial"
MAX_RESERVE = 256 << 20
RESERVE_SHARE = 0.05
"""Snapshots leave this fraction of a disk free, or `MAX_RESERVE` bytes if that is less: a server may share the disk."""
ROTATION_TIMEOUT = 300.0
"""Seconds after which a rotation that has had errors stops: each deletion may take a whole timeout."""


class SnapshotStore(Protocol):
    """A storage location for snapshots. The methods raise OSError or CloudError."""

    name: str
    """The location, for log messages."""

    def save(self, snapshot_id: int, source: BinaryIO) -> None:
        """Store a snapshot atomically."""

    def list_names(self) -> list[str] | None:
        """Return the names of the store's files, including all snapshots; None if the names carry no timestamp."""

    def delete(self, name: str) -> None:
        """Delete a file, unless it is already gone."""


def snapshot_ids(names: Iterable[str]) -> list[int]:
    """Return the IDs of the snapshots among the names of files. Pure."""
    return [int(match[1]) for name in names if (match := _NAME.fullmatch(name))]


def find_outdated(names: Iterable[str], retain: int, state_created_at: int = 0) -> list[str]:
    """Return the names of the snapshots since `state_created_at`, except the last `retain`. Pure."""
    ids = sorted(taken for taken in snapshot_ids(names) if taken >= state_created_at)
    return [file_name(taken) for taken in ids[: max(0, len(ids) - retain)]]


def rotate(store: SnapshotStore, retain: int, snapshot_id: int, state_created_at: int = 0) -> str:
    """Delete the snapshots of `find_outdated`, but never the one just saved; returns a problem or ""."""
    try:
        names = store.list_names() or []
    except (CloudError, OSError) as error:
        return describe_error(error)
    problems: list[str] = []
    deadline = time.monotonic() + ROTATION_TIMEOUT
    for name in find_outdated(names, retain, state_created_at):
        if problems and time.monotonic() > deadline:
            break
        try:
            if name != file_name(snapshot_id):
                store.delete(name)
        except (CloudError, OSError) as error:
            problems.append(describe_error(error))
    return f"{problems[0]} (and {len(problems) - 1} more)" if len(problems) > 1 else "".join(problems)


def describe_error(error: CloudError | OSError) -> str:
    """Return the text of a store's error."""
    return go_text(error) if isinstance(error, OSError) else str(error)


def file_name(snapshot_id: int) -> str:
    """Return the name of a snapshot's file."""
    return f"consul-{snapshot_id}.snap"


class ReservingWriter:
    """Writes to a file, but does not fill its disk."""

    def __init__(self, file: BinaryIO, directory: str) -> None:
        self._file = file
        self._directory = directory

    def write(self, data: bytes) -> int:
        """Write all bytes. Raises OSError, including when they would eat into the disk's reserve."""
        usage = shutil.disk_usage(self._directory)
        # Some network file systems report no size.
        if usage.total and usage.free - len(data) < min(MAX_RESERVE, usage.total * RESERVE_SHARE):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._directory)
        return self._file.write(data)


class DirectoryStore:
    """A local directory."""

    def __init__(self, path: str) -> None:
        self.name = path
        self.marker = self.identity = ""
        """If set, the directory is used only while `require_marker` accepts it with these."""
        self._directory = Path(path)

    def save(self, snapshot_id: int, source: BinaryIO) -> None:
        """Copy a snapshot; the file gets its name when it is complete."""
        self._require_marker()
        for leftover in self._directory.glob(f"consul-*.snap{_PARTIAL}"):  # Left by a killed agent.
            if _NAME.fullmatch(leftover.name.removesuffix(_PARTIAL)):
                with contextlib.suppress(OSError):  # A failed deletion must not prevent new snapshots.
                    leftover.unlink()
        file = self._directory / file_name(snapshot_id)
        partial = file.with_name(file.name + _PARTIAL)
        source.seek(0)
        try:
            with open(partial, "wb", opener=open_private) as target:
                shutil.copyfileobj(source, ReservingWriter(target, str(self._directory)), CHUNK_SIZE)
                target.flush()
                sync_file(target.fileno())
            partial.replace(file)
        finally:
            partial.unlink(missing_ok=True)
        sync_directory(self._directory)

    def list_names(self) -> list[str]:
        """Return the names of the directory's files."""
        self._require_marker()
        return os.listdir(self._directory)

    def _require_marker(self) -> None:
        if self.marker:
            require_marker(self._directory, self.marker, self.identity)

    def delete(self, name: str) -> None:
        """Delete a file."""
        (self._directory / name).unlink(missing_ok=True)


class BucketStore:
    """The objects of a bucket whose keys begin with `directory`; or, for a bucket that keeps versions, `static_key`."""

    def __init__(self, name: str, bucket: Bucket, directory: str = "", static_key: str = "") -> None:
        self.name = name
        self._bucket = bucket
        self._directory = f"{directory}/" if directory else ""
        self._static_key = static_key

    def save(self, snapshot_id: int, source: BinaryIO) -> None:
        """Upload a snapshot."""
        self._bucket.put(self._static_key or self._directory + file_name(snapshot_id), source)

    def list_names(self) -> list[str] | None:
        """Return the names of the objects. Other directories are skipped: they may belong to another cluster."""
        if self._static_key:
            return None
        return [key.removeprefix(self._directory) for key in self._bucket.list(f"{self._directory}consul-")]

    def delete(self, name: str) -> None:
        """Delete an object."""
        try:
            self._bucket.delete(self._directory + name)
        except ErrorResponse as error:
            if error.status != 404:  # A bucket lifecycle rule may have deleted it first.
                raise


def open_store(settings: Destination, env: Mapping[str, str]) -> SnapshotStore:
    """Create the store of a destination. Raises CloudError."""
    if isinstance(settings, AwsStorage):
        bucket = S3Bucket(settings.bucket, env, _encryption_headers(settings))
        directory = settings.s3_key_prefix.strip("/")
        name = f"s3://{settings.s3_bucket}/{directory}"
        return BucketStore(name, bucket, directory, settings.s3_static_snapshot_name)
    if isinstance(settings, AzureBlobStorage):
        name = f"azure://{settings.account_name}/{settings.container_name}"
        return BucketStore(name, AzureContainer(settings.container, env))
    if isinstance(settings, GoogleStorage):
        return BucketStore(f"gs://{settings.bucket}", GoogleBucket(settings.bucket, env))
    return DirectoryStore(settings.path)


def _encryption_headers(settings: AwsStorage) -> dict[str, str]:
    if settings.s3_enable_kms:
        key = {"X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id": settings.s3_kms_key} if settings.s3_kms_key else {}
        return {"X-Amz-Server-Side-Encryption": "aws:kms", **key}
    return {"X-Amz-Server-Side-Encryption": "AES256"} if settings.s3_server_side_encryption else {}
