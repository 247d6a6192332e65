"""A WebAssembly module for tests, and archives."""

import io
import tarfile

from model.codec.protobuf import begin_field


def teapot_module(status: int = 418, padding: int = 0) -> bytes:
    """Return a WebAssembly plugin that responds with a status, and has `padding` bytes without meaning."""

    def sized(data: bytes) -> bytes:
        return bytes([len(data)]) + data

    def section(kind: int, *items: bytes) -> bytes:
        return bytes([kind]) + sized(bytes([len(items)]) + b"".join(items))

    signatures = ((8, 1), (0, 0), (1, 1), (2, 0), (3, 1))  # The numbers of parameters and results, all i32.
    names = (b"proxy_abi_version_0_2_1", b"malloc", b"proxy_on_context_create", b"proxy_on_request_headers")
    respond = (
        bytes([0x41, status & 127 | 128, status >> 7]) + b"\x41\x00" * 6 + b"\x41\x7f" + b"\x10\x00\x1a" + b"\x41\x01"
    )
    return b"".join(
        (
            b"\x00asm\x01\x00\x00\x00",
            section(1, *(b"\x60" + sized(b"\x7f" * given) + sized(b"\x7f" * results) for given, results in signatures)),
            section(2, sized(b"env") + sized(b"proxy_send_local_response") + b"\x00\x00"),
            section(3, b"\x01", b"\x02", b"\x03", b"\x04"),
            section(5, b"\x00\x01"),
            section(
                7, sized(b"memory") + b"\x02\x00", *(sized(name) + bytes([0, n]) for n, name in enumerate(names, 1))
            ),
            section(10, *(sized(b"\x00" + code + b"\x0b") for code in (b"", b"\x41\x08", b"", respond))),
            begin_field(0, sized(b"padding"), padding).replace(b"\x02", b"\x00", 1)
            + bytes(padding),  # A custom section.
        )
    )


def tar(files: dict[str, bytes]) -> bytes:
    """Return an archive."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mtime = len(content), 0.5  # A fraction needs an extended header.
            archive.addfile(member, io.BytesIO(content))
    return data.getvalue()
