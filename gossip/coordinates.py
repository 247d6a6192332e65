"""Network coordinates (Vivaldi): points in a space in which distances are round-trip times, in seconds.

Each acknowledged ping moves this member a little towards, or away from, the coordinate of the other, until the distance
between the two is the time that was measured. The floating-point operations are in serf's order, so the results are
bit-identical; the tests check this.

Source: Dabek et al., Vivaldi; height, adjustment, gravity and the filter as serf publishes them.
"""

import math
from collections import deque
from dataclasses import dataclass
from random import Random
from typing import Any

from gossip import wire
from gossip.wire import GossipError
from model.structs.coordinate import CoordinateVector

DIMENSIONS = 8
MAX_ERROR = 1.5
MIN_HEIGHT = 1e-5
MAX_RTT = 10.0
MAX_FILTERS = 4096
_CE = _CC = 0.25
_ZERO = 1e-6
_GRAVITY_RHO = 150.0
_WINDOW = 20
_SAMPLES = 3
_VERSION = 1


@dataclass(frozen=True)
class Coordinate:
    """A point in that space; `error` is its uncertainty (0 to 1.5)."""

    vector: tuple[float, ...] = (0.0,) * DIMENSIONS
    error: float = MAX_ERROR
    adjustment: float = 0.0
    height: float = MIN_HEIGHT

    @property
    def is_valid(self) -> bool:
        """True if all its numbers are finite."""
        return all(map(math.isfinite, (*self.vector, self.error, self.adjustment, self.height)))

    def raw_distance(self, other: "Coordinate") -> float:
        """Return the round-trip time in seconds, without the adjustments."""
        return _length(_subtract(self.vector, other.vector)) + self.height + other.height

    def distance(self, other: "Coordinate") -> float:
        """Return the estimated round-trip time in seconds, in whole nanoseconds. Raises GossipError."""
        if len(self.vector) != len(other.vector):
            raise GossipError("coordinates have different dimensions")
        raw = self.raw_distance(other)
        adjusted = raw + self.adjustment + other.adjustment
        nanoseconds = (adjusted if adjusted > 0 else raw) * 1e9
        return int(nanoseconds) / 1e9 if math.isfinite(nanoseconds) else nanoseconds

    def move_away(self, force: float, other: "Coordinate", random: Random) -> "Coordinate":
        """Return this coordinate, moved by a force (seconds) away from another."""
        difference = _subtract(self.vector, other.vector)
        length = _length(difference)
        if length > _ZERO:
            unit = tuple(component * (1.0 / length) for component in difference)
        else:
            length, unit = 0.0, _random_unit(len(self.vector), random)
        vector = tuple(component + step * force for component, step in zip(self.vector, unit, strict=True))
        height = self.height
        if length > _ZERO:
            height = max(MIN_HEIGHT, (self.height + other.height) * force / length + self.height)
        return Coordinate(vector, self.error, self.adjustment, height)

    def encode(self) -> bytes:
        """Encode the payload of an acknowledgement."""
        body = {
            "Adjustment": float(self.adjustment),
            "Error": float(self.error),
            "Height": float(self.height),
            "Vec": [float(component) for component in self.vector],
        }
        return bytes((_VERSION,)) + wire.pack(body)


def decode_coordinate(payload: bytes) -> Coordinate | None:
    """Return the coordinate in an acknowledgement; None for an unknown version. Raises GossipError."""
    if payload[:1] != bytes((_VERSION,)):
        return None
    fields = wire.unpack(payload[1:])
    vector = fields.get("Vec")
    if not isinstance(vector, list) or len(vector) != DIMENSIONS:
        raise GossipError("Vec has the wrong number of dimensions")
    coordinate = Coordinate(
        tuple(_float_field({"Vec": component}, "Vec") for component in vector),
        _float_field(fields, "Error"),
        _float_field(fields, "Adjustment"),
        _float_field(fields, "Height"),
    )
    if not coordinate.is_valid:
        raise GossipError("a coordinate has values that are not finite")
    return coordinate


def _float_field(fields: dict[str, Any], key: str) -> float:
    value = fields.get(key, 0.0)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise GossipError(f"{key} is not a number")
    return float(value)


class Vivaldi:
    """This member's coordinate, updated with each measurement.

    Args:
    random: for the direction away from a member at the same point.
    coordinate: the initial coordinate.
    samples: how many measurements to one member the median is taken of.
    window: how many measurements the adjustment remembers; 0 for none.
    """

    def __init__(
        self, random: Random, coordinate: Coordinate | None = None, samples: int = _SAMPLES, window: int = _WINDOW
    ) -> None:
        self.coordinate = coordinate or Coordinate()
        self.resets = 0
        self._random = random
        self._samples = samples
        self._origin = Coordinate(vector=(0.0,) * len(self.coordinate.vector))
        self._window = [0.0] * window
        self._slot = 0
        self._filters: dict[str, deque[float]] = {}

    def update(self, name: str, other: Coordinate, rtt: float) -> None:
        """Update the coordinate from a member's coordinate and round-trip time in seconds. Raises GossipError."""
        if len(other.vector) != len(self.coordinate.vector) or not other.is_valid:
            raise GossipError("the other coordinate is invalid")
        if not math.isfinite(rtt) or not 0 <= rtt <= MAX_RTT:
            raise GossipError(f"round trip of {rtt} s is out of range")
        median = self.add_sample(name, rtt)
        rtt = max(median, _ZERO)
        own = self.coordinate
        distance = own.distance(other)
        relative_error = abs(distance - rtt) / rtt
        weight = own.error / max(own.error + other.error, _ZERO)
        error = min(MAX_ERROR, _CE * weight * relative_error + own.error * (1.0 - _CE * weight))
        own = Coordinate(own.vector, error, own.adjustment, own.height)
        own = own.move_away(_CC * weight * (rtt - distance), other, self._random)
        if self._window:
            self._window[self._slot] = median - own.raw_distance(other)
            self._slot = (self._slot + 1) % len(self._window)
            # Add in slot order, as serf does. Another order would change the last bits, and so does `sum` since 3.12.
            total = 0.0
            for sample in self._window:
                total += sample
            own = Coordinate(own.vector, own.error, total / (2.0 * len(self._window)), own.height)
        pull = self._origin.distance(own) / _GRAVITY_RHO
        own = own.move_away(-1.0 * pull**2, self._origin, self._random)
        if not own.is_valid:
            own = Coordinate(vector=self._origin.vector)
            self._window = [0.0] * len(self._window)
            self.resets += 1
        self.coordinate = own

    def add_sample(self, name: str, rtt: float) -> float:
        """Record a measurement for a member; return the median of the recent ones."""
        if name not in self._filters and len(self._filters) >= MAX_FILTERS:
            self._filters.clear()
        recent = self._filters.setdefault(name, deque(maxlen=self._samples))
        recent.append(rtt)
        return sorted(recent)[len(recent) // 2]

    def remove(self, name: str) -> None:
        """Forget a member's measurements."""
        self._filters.pop(name, None)


def _subtract(a: tuple[float, ...], b: tuple[float, ...]) -> tuple[float, ...]:
    return tuple(x - y for x, y in zip(a, b, strict=True))


def _length(vector: tuple[float, ...]) -> float:
    total = 0.0
    for component in vector:
        total += component * component
    return math.sqrt(total)


def _random_unit(dimensions: int, random: Random) -> tuple[float, ...]:
    while True:
        vector = tuple(random.random() - 0.5 for _ in range(dimensions))
        length = _length(vector)
        if length > _ZERO:
            return tuple(component * (1.0 / length) for component in vector)


def to_vector(coordinate: Coordinate) -> CoordinateVector:
    """Return a coordinate in the API's form."""
    return CoordinateVector(coordinate.adjustment, coordinate.error, coordinate.height, list(coordinate.vector))
