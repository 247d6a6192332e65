"""Builds tables, and reads them as the programs do."""

import struct
from collections import defaultdict
from collections.abc import Mapping, Sequence

from agent.balancer.tables import ENDPOINT, IPV4, IPV6, MAPPED, RANGE, SLOT_KEY, Backend, Table


def compose_table(ports: Mapping[int, Sequence[Backend]]) -> Table:
    table = Table()
    for dialed, backends in ports.items():
        table.update(dialed, backends)
    return table


def list_shares(rows: Mapping[bytes, bytes]) -> dict[tuple[int, int, bytes, int], float]:
    """Return the probabilities by kind, dialed port, address and port. Fails if a row cannot be reached."""
    shares: dict[tuple[int, int, bytes, int], float] = defaultdict(float)
    reached = set()

    def visit(dialed: tuple[int, int], choice: bytes, share: float) -> None:
        address, port = ENDPOINT.unpack(choice)
        if port:
            shares[*dialed, address, port] += share
            return
        first, count, number = RANGE.unpack(choice)
        for position in range(first, first + count):
            reached.add(key := SLOT_KEY.pack(number, position))
            threshold = int.from_bytes(rows[key][:4], "little") / (1 << 32)
            visit(dialed, rows[key][4 : 4 + ENDPOINT.size], share / count * threshold)
            visit(dialed, rows[key][4 + ENDPOINT.size :], share / count * (1 - threshold))

    for key, value in rows.items():
        if (kind := SLOT_KEY.unpack(key)[0]) in (IPV4, MAPPED, IPV6):
            reached.add(key)
            visit((kind, *struct.unpack(">H2x", key[4:])), value[: RANGE.size], 1.0)
    assert reached == set(rows)
    return dict(shares)
