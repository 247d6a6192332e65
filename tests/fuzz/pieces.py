"""Cuts an input as a network might."""

import zlib


def split(data: bytes) -> list[bytes]:
    """Return the data in pieces of one size, which depends only on the data, so that a failure can be repeated."""
    size = max(1 + zlib.crc32(data) % 16, len(data) // 64)
    return [data[at : at + size] for at in range(0, len(data), size)]
