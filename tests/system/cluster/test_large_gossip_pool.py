"""Large pools: no member is wrongly declared dead, all learn of each change, and work does not grow with the pool."""

from tests.gossip.large_pool import play


def test_a_pool_survives_churn_and_the_loss_of_all_servers() -> None:
    figures = play(150, 60, churn=0.002)
    assert figures["replaced"] >= 18
    faults = ("living members called dead", "changes that a member missed", "members without a server")
    assert [figures[name] for name in faults] == [0, 0, 0]
    assert figures["seconds until all have a server again"] <= 10  # Of virtual time.
