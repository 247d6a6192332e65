"""The snapshot archive of `snapshot save` and `snapshot restore`: gzip around a tar of three files.

Source: the public form of Consul's archives: `meta.json`, `state.bin` and `SHA256SUMS`, in this order, and not one byte
after the tar's two closing blocks. Reading checks names, checksums, sizes and that nothing is left over, before it
returns a record; sizes are bounded, so that a small archive cannot unpack into a huge one.

The archive of a state with namespaces has a fourth file. Consul and earlier releases refuse it as unexpected before
they read any record: one of an unknown type would end Consul's process.
"""

import base64
import gzip
import hashlib
import io
import json
import os
import tarfile
import tempfile
import time
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import IO, Any, BinaryIO, NamedTuple

import msgpack

META, STATE, SUMS = "meta.json", "state.bin", "SHA256SUMS"
NAMESPACES = "namespaces-need-lictor-0.7"
"""The name of the fourth file, which is empty; the programs that refuse it show the name."""
MAX_META = 1 << 20
MAX_SUMS = 64 << 10
MAX_STATE = 16 << 30
"""Maximum size in bytes of an unpacked state."""
MAX_NUMBER = 1 << 62
"""Upper bound on valid indexes: the state's indexes continue from a restored one, and must not run out."""
MAX_EXPANSION = 1024
"""The maximum ratio of the state's size to the archive's, beyond the first `FREE_EXPANSION` bytes."""
FREE_EXPANSION = 64 << 20
_BLOCK = 512
_MAGIC = slice(257, 265)
"""The bytes of a header that name its format."""
_CHUNK = 1 << 20
_SPOOL_MEMORY = 8 << 20


class ArchiveError(ValueError):
    """An invalid archive; the text gives the reason."""


class ArchiveServer(NamedTuple):
    """A server of the configuration in an archive, for information only."""

    id: str
    address: str
    voter: bool = True


@dataclass(frozen=True)
class ArchiveMeta:
    """The contents of `meta.json`: the last log entry that the state includes, and the members of the cluster."""

    index: int
    term: int
    size: int
    version: int = 1
    id: str = ""
    servers: Sequence[ArchiveServer] = ()
    configuration_index: int = 0
    has_namespaces: bool = False
    is_from_consul: bool = False
    """Whether the archive has POSIX headers, as Consul's do. Every release of lictor writes GNU headers."""


def write_archive(
    target: BinaryIO,
    meta: ArchiveMeta,
    write_state: Callable[[BinaryIO], None],
    now: float | None = None,
) -> ArchiveMeta:
    """Write an archive to `target`; `write_state` writes the records. Return the meta with size and ID set.

    The state is spooled to disk when it is large, because its size is written before it. `now` is in seconds since the
    Unix epoch.
    """
    now = time.time() if now is None else now
    with tempfile.SpooledTemporaryFile(max_size=_SPOOL_MEMORY) as spool:
        writer = _HashingWriter(spool)
        write_state(writer)  # type: ignore[arg-type]
        meta = replace(meta, size=writer.size, id=meta.id or f"{meta.term}-{meta.index}-{int(now * 1000)}")
        meta_json = _meta_json(meta)
        sums = f"{hashlib.sha256(meta_json).hexdigest()}  {META}\n{writer.hexdigest()}  {STATE}\n".encode()
        if meta.has_namespaces:
            sums += f"{hashlib.sha256().hexdigest()}  {NAMESPACES}\n".encode()
        spool.seek(0)
        with gzip.GzipFile(fileobj=target, mode="wb", mtime=0) as archive:
            _write_member(archive, META, len(meta_json), io.BytesIO(meta_json), now)
            if meta.has_namespaces:
                _write_member(archive, NAMESPACES, 0, io.BytesIO(), now)
            _write_member(archive, STATE, writer.size, spool, now)
            _write_member(archive, SUMS, len(sums), io.BytesIO(sums), now)
            archive.write(bytes(2 * _BLOCK))
    return meta


def _meta_json(meta: ArchiveMeta) -> bytes:
    servers = [
        {"Suffrage": 0 if server.voter else 1, "ID": server.id, "Address": server.address} for server in meta.servers
    ]
    peers = msgpack.packb([server.address.encode() for server in meta.servers], use_bin_type=False)
    described = {
        "Version": meta.version,
        "ID": meta.id,
        "Index": meta.index,
        "Term": meta.term,
        "Peers": base64.b64encode(peers).decode(),
        "Configuration": {"Servers": servers},
        "ConfigurationIndex": meta.configuration_index,
        "Size": meta.size,
    }
    return json.dumps(described, separators=(",", ":")).encode() + b"\n"


def _write_member(packed: gzip.GzipFile, name: str, size: int, source: Any, now: float) -> None:
    header = tarfile.TarInfo(name)
    header.size, header.mode, header.mtime = size, 0o600, int(now)
    packed.write(header.tobuf(tarfile.GNU_FORMAT))
    while chunk := source.read(_CHUNK):
        packed.write(chunk)
    packed.write(bytes(-size % _BLOCK))


class _HashingWriter:
    """A writer that counts and hashes the data."""

    def __init__(self, target: IO[bytes]) -> None:
        self._target = target
        self._hash = hashlib.sha256()
        self.size = 0

    def write(self, data: bytes) -> int:
        self._hash.update(data)
        self.size += len(data)
        return self._target.write(data)

    def hexdigest(self) -> str:
        return self._hash.hexdigest()


class _Header(tarfile.TarInfo):
    is_posix = False


def read_archive(source: BinaryIO, max_state: int = MAX_STATE) -> tuple[ArchiveMeta, IO[bytes]]:
    """Check a whole archive and return its meta and its state, spooled and rewound; the caller closes it.

    Raises ArchiveError.
    """
    stream = _BoundedGunzip(source)
    spool = tempfile.SpooledTemporaryFile(max_size=_SPOOL_MEMORY)  # noqa: SIM115 - the caller closes it
    try:
        meta = _read_members(stream, spool, max_state)
    except BaseException:
        spool.close()
        raise
    spool.seek(0)
    return meta, spool


def verify_archive(source: BinaryIO) -> ArchiveMeta:
    """Check a whole archive and return its meta, without using a disk. Raises ArchiveError."""
    with open(os.devnull, "wb") as nowhere:
        return _read_members(_BoundedGunzip(source), nowhere, MAX_STATE)


def _read_members(stream: "_BoundedGunzip", spool: IO[bytes], max_state: int) -> ArchiveMeta:
    meta_json, sums, state = b"", b"", None
    computed: dict[str, str] = {}
    seen: set[str] = set()
    is_from_consul = False
    while (member := _next_header(stream)) is not None:
        is_file = member.type in (tarfile.REGTYPE, tarfile.AREGTYPE)
        if member.name not in (META, NAMESPACES, STATE, SUMS) or not is_file or member.name in seen:
            raise ArchiveError(f'failed to read snapshot file: unexpected file "{member.name[:80]}" in snapshot')
        seen.add(member.name)
        if member.name == STATE:
            if member.size > max_state:
                raise ArchiveError(f"failed to read snapshot file: the state is larger than {max_state} bytes")
            state = _HashingWriter(spool)
            stream.copy(member.size, state.write)
            computed[STATE] = state.hexdigest()
        else:
            if member.size > (MAX_META if member.name == META else MAX_SUMS):
                raise ArchiveError(f"failed to read snapshot file: {member.name} is too large")
            content = stream.read_exactly(member.size)
            computed[member.name] = hashlib.sha256(content).hexdigest()
            if member.name == META:
                meta_json, is_from_consul = content, member.is_posix
            elif member.name == SUMS:
                sums = content
        stream.read_exactly(-member.size % _BLOCK)
    if meta_json == b"":
        raise ArchiveError("failed to read snapshot file: failed to decode snapshot metadata: EOF")
    meta = replace(_parse_meta(meta_json), has_namespaces=NAMESPACES in seen, is_from_consul=is_from_consul)
    _check_sums(sums, computed)
    remaining = stream.drain()
    if remaining:
        raise ArchiveError(f"{remaining} unread uncompressed bytes remain")
    if meta.version != 1:
        raise ArchiveError(f"Raft error when restoring snapshot: unsupported snapshot version {meta.version}")
    size = state.size if state is not None else 0
    if meta.size != size:
        raise ArchiveError(
            f"Raft error when restoring snapshot: failed to write snapshot, size didn't match ({size} != {meta.size})"
        )
    return meta


def _next_header(stream: "_BoundedGunzip") -> _Header | None:
    """Return the header of the next regular member, after any extended ones; None at the end."""
    while True:
        block = stream.read_up_to(_BLOCK)
        if not block:
            return None
        if len(block) < _BLOCK:
            raise ArchiveError("failed to read snapshot file: failed reading snapshot: unexpected EOF")
        if block == bytes(_BLOCK):
            if stream.read_up_to(_BLOCK).strip(b"\0"):
                raise ArchiveError("failed to read snapshot file: failed reading snapshot: archive/tar: invalid header")
            return None
        try:
            member = _Header.frombuf(block, "utf-8", "surrogateescape")
        except tarfile.HeaderError:
            text = "failed to read snapshot file: failed reading snapshot: archive/tar: invalid tar header"
            raise ArchiveError(text) from None
        member.is_posix = block[_MAGIC] == tarfile.POSIX_MAGIC
        if member.size < 0:
            raise ArchiveError("failed to read snapshot file: a file has a negative size")
        if member.type not in (tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME):
            return member
        if member.size > MAX_SUMS:
            raise ArchiveError("failed to read snapshot file: an extended header is too large")
        stream.read_exactly(member.size + -member.size % _BLOCK)


def _parse_meta(meta_json: bytes) -> ArchiveMeta:
    try:
        fields = json.loads(meta_json)
        numbers = {key: fields.get(key) or 0 for key in ("Version", "Index", "Term", "Size", "ConfigurationIndex")}
        if not all(isinstance(number, int) and 0 <= number < MAX_NUMBER for number in numbers.values()):
            raise ValueError("an index or a size is not a number in range")
        return ArchiveMeta(
            index=numbers["Index"],
            term=numbers["Term"],
            size=numbers["Size"],
            version=numbers["Version"],
            id=str(fields.get("ID") or ""),
            servers=[
                ArchiveServer(str(server["ID"]), str(server["Address"]), server.get("Suffrage", 0) == 0)
                for server in (fields.get("Configuration") or {}).get("Servers") or ()
            ],
            configuration_index=numbers["ConfigurationIndex"],
        )
    except (ValueError, AttributeError, KeyError, TypeError, RecursionError) as error:
        raise ArchiveError(f"failed to read snapshot file: failed to decode snapshot metadata: {error}") from None


def _check_sums(sums: bytes, computed: dict[str, str]) -> None:
    prefix = "failed to read snapshot file: failed checking integrity of snapshot"
    seen = set()
    for line in sums.decode("utf-8", "replace").splitlines():
        digest, _, name = line.partition("  ")
        if name not in (META, NAMESPACES, STATE):
            raise ArchiveError(f'{prefix}: list missing hash for "{name[:80]}"')
        if computed.get(name) != digest:
            raise ArchiveError(f'{prefix}: hash check failed for "{name}"')
        seen.add(name)
    for name in (META, STATE):
        if name not in seen:
            raise ArchiveError(f'{prefix}: file missing for "{name}"')


_GZIP_HEADER = 10
"""Size in bytes of a gzip header without a file name."""


def _find_damage(packed: bytes) -> int:
    """Return how many bytes of a gzip stream can be read before an error; 0 if it is not gzip."""
    unpacker = zlib.decompressobj(wbits=31)
    for at in range(min(len(packed), 64 << 10)):
        try:
            unpacker.decompress(packed[at : at + 1], 1 << 20)
        except zlib.error:
            return at + 1 if at >= _GZIP_HEADER else 0
    return 0


class _BoundedGunzip:
    """Unpacks one or more gzip members in pieces, and refuses excessive expansion."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._packed = 0
        self._unpacked = 0
        self._buffer = b""
        self._unpacker = zlib.decompressobj(wbits=31)
        self._has_started = False
        self._at_end = False

    def read_up_to(self, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end."""
        while len(self._buffer) < size and self._unpack_more():
            pass
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        return data

    def read_exactly(self, size: int) -> bytes:
        """Return `size` bytes; raises ArchiveError when there are fewer."""
        data = self.read_up_to(size)
        if len(data) < size:
            raise ArchiveError("failed to read snapshot file: failed reading snapshot: unexpected EOF")
        return data

    def copy(self, size: int, write: Callable[[bytes], int]) -> None:
        """Write `size` bytes in pieces; raises ArchiveError when there are fewer."""
        while size:
            data = self.read_exactly(min(size, _CHUNK))
            write(data)
            size -= len(data)

    def drain(self) -> int:
        """Read the rest and return its size."""
        count = 0
        while data := self.read_up_to(_CHUNK):
            count += len(data)
        return count

    def _make_error(self, reason: str, packed: bytes) -> ArchiveError:
        """Return the error for data that is not gzip, or was damaged."""
        if "incorrect header" in reason:
            text = "unexpected EOF" if self._has_started else "gzip: invalid header"
            return ArchiveError(f"failed to decompress snapshot: {text}")
        if "incorrect data check" in reason or "incorrect length check" in reason:
            text = "gzip: invalid checksum"
        else:
            text = f"flate: corrupt input before offset {max(0, self._packed + _find_damage(packed) - _GZIP_HEADER)}"
        return ArchiveError(f"failed to read snapshot file: failed reading snapshot: {text}")

    def _unpack_more(self) -> bool:
        """Unpack one more piece into the buffer; False at the end of the source."""
        if self._at_end:
            return False
        packed = self._unpacker.unconsumed_tail or self._unpacker.unused_data or self._source.read(64 << 10)
        if not packed:
            if not self._has_started:
                raise ArchiveError("failed to decompress snapshot: EOF")
            if not self._unpacker.eof:
                raise ArchiveError("failed to read snapshot file: failed reading snapshot: unexpected EOF")
            self._at_end = True
            return False
        if self._unpacker.eof:
            self._unpacker = zlib.decompressobj(wbits=31)
        try:
            piece = self._unpacker.decompress(packed, _CHUNK)
        except zlib.error as error:
            raise self._make_error(str(error), packed) from None
        self._has_started = True
        self._packed += len(packed) - len(self._unpacker.unconsumed_tail) - len(self._unpacker.unused_data)
        self._unpacked += len(piece)
        if self._unpacked > FREE_EXPANSION + self._packed * MAX_EXPANSION:
            raise ArchiveError(
                "failed to decompress snapshot: it decompresses to far more data than a snapshot can hold"
            )
        self._buffer += piece
        return True
