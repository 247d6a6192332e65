"""Rounds the weights of splitters as Consul does, in the single precision that they have on the wire."""

import math
import struct


def to_hundredths(weight: float) -> int:
    """Return a weight in hundredths, with halves rounded up."""
    weight = min(max(weight, -1000.0), 1000.0)  # Far beyond the valid range, but safe from overflow.
    return math.floor(_to_single_precision(_to_single_precision(weight) * 100) + 0.5)


def multiply_weights(outer: float, inner: float) -> float:
    """Return the percentage of all calls that a split of a nested splitter gets."""
    product = _to_single_precision(_to_single_precision(outer) * _to_single_precision(inner))
    return to_hundredths(product / 100) / 100


def _to_single_precision(number: float) -> float:
    rounded: float = struct.unpack("f", struct.pack("f", number))[0]
    return rounded
