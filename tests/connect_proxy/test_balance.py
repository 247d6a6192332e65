"""In which order the built-in proxy tries the endpoints of a service."""

from connect_proxy.balance import PENALTY, RoundRobin
from mesh.snapshot.parts import Endpoint


def test_far_endpoints_are_tried_only_when_no_near_one_works() -> None:
    near, twice, far = Endpoint("a", 1), Endpoint("b", 1, 2), Endpoint("c", 1, priority=1)
    others = [far, Endpoint("d", 1, priority=1)]
    balance = RoundRobin()

    def first(count: int, now: float) -> list[str]:
        return sorted(balance.order([*others, near, twice], now)[0].address for _ in range(count))

    assert first(30, 0) == [*"a" * 10, *"b" * 20]
    balance.mark_failed(near, 0)
    assert first(3, 0) == ["b"] * 3
    balance.mark_failed(twice, 0)
    assert first(4, 0) == ["c", "c", "d", "d"], "they have not saved up turns"
    assert set(first(3, PENALTY)) == {"a", "b"}
