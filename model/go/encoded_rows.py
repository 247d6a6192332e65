"""A list of rows whose JSON is known, so that a response is joined from pieces and not encoded again."""

from collections.abc import Iterable
from typing import Any

from model.budget import charge

BYTES_PER_UNIT = 4000
"""Bytes that are joined for one unit of the budget."""


class EncodedRows(list[Any]):
    """Rows with the compact JSON of each, which was made while namespaces were enabled or not. It must not change."""

    __slots__ = ("_joined", "has_namespaces", "pieces")

    def __init__(self, rows: Iterable[Any], pieces: list[bytes], has_namespaces: bool) -> None:
        super().__init__(rows)
        self.pieces = pieces
        self.has_namespaces = has_namespaces
        self._joined = b""

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def join(self) -> bytes:
        """Return the JSON of the list."""
        if not self._joined and self.pieces:
            charge(sum(map(len, self.pieces)) / BYTES_PER_UNIT)
            pieces = self.pieces.copy()  # The brackets are added before the join, which saves a copy of all.
            pieces[0] = b"[" + pieces[0]
            pieces[-1] += b"]"
            self._joined = b",".join(pieces)
        return self._joined or b"[]"
