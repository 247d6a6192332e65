"""Network coordinates: rows, requests and replies."""

from typing import Annotated

from model.codec.wire import INPUT_ONLY, OwnPartition, Wire
from model.structs.base import Meta


class CoordinateVector(Wire, frozen=True):
    """A position in the network's coordinate space; distances are round-trip times in seconds."""

    adjustment: float = 0.0
    error: float = 0.0
    height: float = 0.0
    vec: list[float] | None = None


def estimate_round_trip(first: CoordinateVector, second: CoordinateVector) -> float:
    """Return the estimated round-trip time between two coordinates, in seconds."""
    a, b = first.vec or [], second.vec or []
    if len(a) != len(b):
        return float("inf")
    plane = sum((x - y) ** 2 for x, y in zip(a, b, strict=True)) ** 0.5
    raw: float = plane + first.height + second.height
    adjusted = raw + first.adjustment + second.adjustment
    return adjusted if adjusted > 0 else raw


class Coordinate(Wire, frozen=True):
    """The coordinate of one node in one network segment."""

    coord: CoordinateVector | None = None
    node: str = ""
    partition: OwnPartition = ""
    segment: str = ""


class CoordinateUpdateRequest(Wire, frozen=True):
    """Arguments of `Coordinate.Update`."""

    coord: CoordinateVector | None = None
    datacenter: str = ""
    node: str = ""
    segment: str = ""
    token: Annotated[str, INPUT_ONLY] = ""


class IndexedCoordinates(Meta, frozen=True):
    """Reply of `Coordinate.ListNodes`, `Coordinate.Node`."""

    coordinates: list[Coordinate] | None = None


class DatacenterMap(Wire, frozen=True):
    """The coordinates of the servers of one datacenter."""

    area_id: str = ""
    coordinates: list[Coordinate] | None = None
    datacenter: str = ""
