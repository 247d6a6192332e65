"""What peers are sent about this cluster itself."""

from model.structs.connect import CARoot
from server.leader.peer_stream import MAX_ROOTS, exported_roots


def test_a_peer_is_sent_the_newest_roots() -> None:
    """A peer rejects a list over its limit, and would keep only the old roots."""
    roots = [CARoot(root_cert=f"{number:03}", create_index=number, active=number == 5) for number in range(1, 100)]
    told = exported_roots(roots)
    assert len(told) == MAX_ROOTS
    assert {"005", "099", "098"} <= set(told)
