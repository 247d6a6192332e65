"""Unpacks a module from gzip and tar.

Data stays in chunks until the end: copying a whole module at once would hold the interpreter's lock, even in a thread.
`tarfile` parses only the fixed headers, since its time for extended ones is not bounded.
"""

import tarfile
import zlib
from collections.abc import Iterable, Iterator

from mesh.wasm.errors import PullError

MAX_MODULE = 64 << 20
"""Maximum bytes of a download, and of what it unpacks to."""
MAX_PARTS = 10_000
"""Maximum number of files in an archive, and of members in a gzip file."""
CHUNK = 256 << 10
TOO_LARGE = f"it is larger than {MAX_MODULE >> 20} MiB"
_WASM, _GZIP = b"\0asm\1\0\0\0", b"\x1f\x8b"
_CODE_SECTION = 10
_CUT_SHORT = "it is not a whole WebAssembly module"
_NOT_A_MODULE = "it is not a WebAssembly module"


class _Stream:
    """Reads from chunks."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._buffer = b""

    def peek(self, size: int) -> bytes:
        while len(self._buffer) < size and (chunk := next(self._chunks, None)) is not None:
            self._buffer += chunk
        return self._buffer[:size]

    def read(self, size: int) -> list[bytes]:
        """Return `size` bytes. Raises PullError if there are fewer."""
        chunks = []
        while size > 0:
            if not self.peek(1):
                raise PullError("its archive is incomplete")
            chunks.append(self._buffer[:size])
            self._buffer, size = self._buffer[size:], size - len(chunks[-1])
        return chunks

    def __iter__(self) -> Iterator[bytes]:
        yield self._buffer
        yield from self._chunks


def unpack_module(chunks: Iterable[bytes], name: str = "") -> bytes:
    """Return a module that may be compressed, in an archive, or both. Raises PullError.

    In an archive it is the file `name` in any directory; without a name, the first file.
    """
    stream = _Stream(chunks)
    if stream.peek(len(_GZIP)) == _GZIP:
        stream = _Stream(_inflate(stream))
    if stream.peek(len(_WASM)) != _WASM:
        stream = _Stream(_extract(stream, name))
    if stream.peek(len(_WASM)) != _WASM:
        raise PullError(_NOT_A_MODULE)
    module = b"".join(stream)
    _require_whole(module)
    return module


def _require_whole(module: bytes) -> None:
    """Raise PullError for a module that is cut short, as during its upload. The agent would keep it otherwise."""
    position, kinds = len(_WASM), list[int]()
    while position < len(module) and len(kinds) < MAX_PARTS:
        kinds.append(module[position])
        position = _skip_section(module, position + 1)
    if position != len(module) or _CODE_SECTION not in kinds:
        raise PullError(_CUT_SHORT)


def _skip_section(module: bytes, position: int) -> int:
    """Return the end of the section whose size, in LEB128, begins at a position. Raises PullError."""
    size = 0
    for place, byte in enumerate(module[position : position + 5]):
        size |= (byte & 127) << 7 * place
        if byte < 128:
            return position + place + 1 + size
    raise PullError(_CUT_SHORT)


def _inflate(chunks: Iterable[bytes]) -> Iterator[bytes]:
    inflater, size, members = zlib.decompressobj(31), 0, 1
    try:
        for data in chunks:
            while data:
                if inflater.eof:
                    inflater, members = zlib.decompressobj(31), members + 1
                chunk = inflater.decompress(data, CHUNK)
                data, size = inflater.unused_data if inflater.eof else inflater.unconsumed_tail, size + len(chunk)
                if size > MAX_MODULE or members > MAX_PARTS:
                    raise PullError(f"unpacked, {TOO_LARGE}" if size > MAX_MODULE else "it has too many parts")
                yield chunk
    except zlib.error:
        raise PullError("its gzip data is invalid") from None
    if not inflater.eof:
        raise PullError("its archive is incomplete")


def _extract(stream: _Stream, name: str) -> list[bytes]:
    for number in range(MAX_PARTS):
        try:
            member = tarfile.TarInfo.frombuf(stream.peek(tarfile.BLOCKSIZE), "utf-8", "replace")
        except tarfile.HeaderError:
            raise PullError(f"its archive has no {name or 'file'}" if number else _NOT_A_MODULE) from None
        stream.read(tarfile.BLOCKSIZE)
        content = stream.read(member.size)
        if member.isreg() and name in ("", member.name.rpartition("/")[2]):
            return content
        stream.read(-member.size % tarfile.BLOCKSIZE)
    raise PullError("it has too many parts")
