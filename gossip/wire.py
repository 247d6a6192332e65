"""Encodes and decodes the messages of memberlist and serf.

Old-spec msgpack (raw strings, no bin) in both directions, new-spec understood. A packet's layers, outermost first, are:
label and encryption (`gossip.envelope`), CRC, then compound and compressed messages to a bounded depth, then single
messages. Real members compress by default, so compression is read; it is not written, because Python would need more
time for that than the network saves.

Source: the published wire formats of memberlist 0.5 and serf 0.10, as recorded from Consul 1.16.
"""

import struct
import zlib
from collections.abc import Callable
from typing import Any

import msgpack

PING, INDIRECT_PING, ACK, SUSPECT, ALIVE, DEAD, PUSH_PULL = range(7)
COMPOUND, USER, COMPRESSED, ENCRYPTED, NACK, CRC, ERROR = 7, 8, 9, 10, 11, 12, 13
LEAVE_INTENT, JOIN_INTENT, STATE, USER_EVENT, QUERY, QUERY_RESPONSE = range(6)
CONFLICT_RESPONSE, KEY_REQUEST, KEY_RESPONSE, RELAY = range(6, 10)

MAX_PACKET = 65536
MAX_COMPRESSED_PACKET = 4096
"""Maximum size of a compressed packet: members send at most 1,400 bytes, or the network's frame size."""
MAX_MESSAGES = 2048
MAX_DECOMPRESSED = 4 << 20
MAX_STREAM = 20 << 20
MAX_NODES = 65536
MAX_LTIME = 1 << 62
MAX_WITNESSED = 1 << 61
"""Highest Lamport time that clocks advance to, so that no member's claim can exhaust their range."""
_MAX_LAYERS = 8

VERSIONS = bytes((1, 5, 2, 2, 5, 4))
"""Protocol min, max, current; delegate (serf) min, max, current."""


class GossipError(ValueError):
    """The data is not a valid message."""


def pack(body: dict[str, Any]) -> bytes:
    """Encode a message's body, with keys in byte order."""
    ordered = {key: body[key] for key in sorted(body)}
    packed: bytes = msgpack.packb(ordered, use_bin_type=False, unicode_errors="surrogateescape")
    return packed


def message(kind: int, body: dict[str, Any]) -> bytes:
    """Encode a message: type byte and body."""
    return bytes((kind,)) + pack(body)


def unpack(data: bytes) -> dict[str, Any]:
    """Decode a message's body; trailing data is ignored. Raises GossipError."""
    try:
        body = msgpack.unpackb(data, unicode_errors="surrogateescape", strict_map_key=False)
    except (msgpack.exceptions.UnpackException, ValueError, TypeError, RecursionError):
        body = None  # The slow path allows trailing data, and reports the error.
    return body if body.__class__ is dict else unpack_from(data)[0]


def unpack_from(data: bytes) -> tuple[dict[str, Any], bytes]:
    """Decode a message's body; return it and the trailing data. Raises GossipError."""
    body, remaining = _unpack_value(data)
    if not isinstance(body, dict):
        raise GossipError("a message's body is not a map")
    return body, remaining


def unpack_list(data: bytes) -> list[Any]:
    """Decode a list; trailing data is ignored. Raises GossipError."""
    value, _ = _unpack_value(data)
    if not isinstance(value, list):
        raise GossipError("not a list")
    return value


def _unpack_value(data: bytes) -> tuple[Any, bytes]:
    unpacker = msgpack.Unpacker(
        raw=False, unicode_errors="surrogateescape", strict_map_key=False, max_buffer_size=max(1, len(data))
    )
    unpacker.feed(data)
    try:
        value = unpacker.unpack()
    except (msgpack.exceptions.UnpackException, ValueError, TypeError, RecursionError) as error:
        raise GossipError(f"not a msgpack body: {str(error) or type(error).__name__}") from None
    return value, data[unpacker.tell() :]


def string_field(body: dict[str, Any], key: str) -> str:
    """Return a string field; "" when it is missing. Raises GossipError."""
    value = body.get(key)
    if value is None:
        return ""
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    if not isinstance(value, str):
        raise GossipError(f"{key} is not text")
    return value


def bytes_field(body: dict[str, Any], key: str) -> bytes:
    """Return a bytes field; empty when it is missing. Raises GossipError."""
    value = body.get(key)
    if value is None:
        return b""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if isinstance(value, list) and all(isinstance(item, int) and 0 <= item < 256 for item in value):
        return bytes(value)
    if not isinstance(value, bytes):
        raise GossipError(f"{key} is not bytes")
    return value


def int_field(body: dict[str, Any], key: str, limit: int = 1 << 64) -> int:
    """Return a number from 0 up to `limit`; 0 when it is missing. Raises GossipError."""
    value = body.get(key)
    if value is None:
        return 0
    if not isinstance(value, int) or not 0 <= value < limit:
        raise GossipError(f"{key} is not a number in range")
    return int(value)


def ltime_field(body: dict[str, Any], key: str = "LTime") -> int:
    """Return a Lamport time. Raises GossipError for impossible ones."""
    return int_field(body, key, MAX_LTIME)


def witness(clock: int, seen: int) -> int:
    """Return a Lamport clock after another member's time was seen."""
    return seen + 1 if clock <= seen < MAX_WITNESSED else clock


def split_packet(packet: bytes, may_decompress: Callable[[int], bool] = lambda size: True) -> list[tuple[int, bytes]]:
    """Return the type and body of each message in a packet. Raises GossipError.

    Members compress a packet as a whole, and never exceed the size of a network frame. `may_decompress` is
    called with the number of bytes about to be decompressed.
    """
    if len(packet) >= 5 and packet[0] == CRC:
        (checksum,) = struct.unpack_from(">I", packet, 1)
        packet = packet[5:]
        if zlib.crc32(packet) != checksum:
            raise GossipError("wrong CRC")
    messages: list[tuple[int, bytes]] = []
    if packet[:1] == _COMPRESSED:
        if len(packet) > MAX_COMPRESSED_PACKET or not may_decompress(len(packet)):
            raise GossipError("the decompressed data is too large")
        packet = decompress(packet[1:], MAX_PACKET)
    _split(packet, messages, 0)
    return messages


_COMPRESSED = bytes((COMPRESSED,))


def _split(data: bytes, messages: list[tuple[int, bytes]], depth: int) -> None:
    if not data:
        raise GossipError("an empty message")
    if depth > _MAX_LAYERS:
        raise GossipError("too many layers")
    kind, body = data[0], data[1:]
    if kind == COMPOUND:
        for part in _compound_parts(body):
            if len(messages) >= MAX_MESSAGES:
                raise GossipError("too many messages in a packet")
            _split(part, messages, depth + 1)
    elif kind in (PING, INDIRECT_PING, ACK, SUSPECT, ALIVE, DEAD, USER, NACK):
        messages.append((kind, body))
    else:
        raise GossipError(f"unknown message type {kind}")


def _compound_parts(body: bytes) -> list[bytes]:
    if not body:
        raise GossipError("an empty compound")
    count = body[0]
    start = 1 + 2 * count
    if len(body) < start:
        raise GossipError("a compound is truncated")
    parts = []
    for length in struct.unpack_from(f">{count}H", body, 1):
        if start + length > len(body):
            break
        if length:
            parts.append(body[start : start + length])
        start += length
    return parts


def join_messages(messages: list[bytes]) -> list[bytes]:
    """Return packets with these messages: a single one unchanged, several as compounds of at most 255."""
    if len(messages) == 1:
        return list(messages)
    packets = []
    for start in range(0, len(messages), 255):
        part = messages[start : start + 255]
        head = struct.pack(f">BB{len(part)}H", COMPOUND, len(part), *map(len, part))
        packets.append(head + b"".join(part))
    return packets


def with_crc(packet: bytes) -> bytes:
    """Return a packet preceded by its CRC."""
    return struct.pack(">BI", CRC, zlib.crc32(packet)) + packet


def decompress(body: bytes, max_bytes: int) -> bytes:
    """Return the contents of a compressed message, at most `max_bytes`. Raises GossipError."""
    fields = unpack(body)
    if int_field(fields, "Algo") != 0:
        raise GossipError("unknown compression")
    return lzw_decode(bytes_field(fields, "Buf"), max_bytes)


def lzw_decode(data: bytes, max_bytes: int = MAX_DECOMPRESSED) -> bytes:
    """Decode LZW as in GIF: least significant bit first, 8-bit literals, codes of 9 to 12 bits. Raises GossipError.

    Stops once the output exceeds `max_bytes`. Every code except "clear" produces output, and "clear" is accepted only
    where Go's writer sends it: at the start and after a full table. So the running time is bounded by the output size.
    """
    clear, end = 256, 257
    table = list(_LITERALS)
    output = bytearray()
    bits = bit_count = 0
    width, highest = 9, end
    previous, has_started = b"", False
    for byte in data:
        bits |= byte << bit_count
        bit_count += 8
        while bit_count >= width:
            code = bits & ((1 << width) - 1)
            bits >>= width
            bit_count -= width
            if code == end:
                return bytes(output)
            if code == clear:
                if has_started and highest < _FULL:
                    raise GossipError("LZW: the table is cleared before it is full")
                has_started = True
                del table[_FIRST:]
                width, highest, previous = 9, end, b""
                continue
            if code < len(table):
                entry = table[code]
            elif code == len(table) and previous:
                entry = previous + previous[:1]
            else:
                raise GossipError("LZW: invalid code")
            has_started = True
            output += entry
            if len(output) > max_bytes:
                raise GossipError("LZW: too much data")
            if previous and len(table) < 4096:
                table.append(previous + entry[:1])
            previous = entry
            highest += 1
            if highest >= 1 << width and width < 12:
                width += 1
    raise GossipError("LZW: no end code")


_LITERALS = [*(bytes((value,)) for value in range(256)), b"", b""]
_FIRST = len(_LITERALS)
_FULL = 4000
"""Codes after which a table may be cleared; Go's writer does it at 4095."""
