"""Surplus servers are removed in an order that keeps a quorum at every step."""

import itertools

import pytest

from kubernetes_controller.servers.scale_down import UnsafeRemoval, Voter, choose_removal
from kubernetes_controller.servers.settings import ServerPod

POD = ServerPod("lictor-server-0", "lictor", "10.0.0.1")


def has_quorum(voters):
    return 2 * sum(voter.is_healthy for voter in voters) > len(voters)


@pytest.mark.parametrize(("before", "after"), [(3, 1), (5, 3), (5, 1), (7, 3), (3, 2), (3, 3)])
def test_no_step_loses_the_quorum(before, after):
    for health, leader in itertools.product(itertools.product((True, False), repeat=before), range(before)):
        voters = [Voter(str(n), f"lictor-server-{n}", health[n], n == leader) for n in range(before)]
        if not has_quorum(voters):
            continue
        staying = voters[:after]
        if not has_quorum(staying):
            with pytest.raises(UnsafeRemoval):
                choose_removal(voters, POD, after)
            continue
        while voter := choose_removal(voters, POD, after):
            voters.remove(voter)
            assert has_quorum(voters)
        assert voters == staying


def test_other_servers_stay_and_a_forgotten_one_goes_only_if_it_is_surplus():
    own, host, forgotten = (Voter(name, name, name != "(unknown)", False) for name in (POD.name, "vm-1", "(unknown)"))
    assert choose_removal([own, host], POD, 1) is None
    assert choose_removal([own, host, forgotten], POD, 1) == forgotten
    assert choose_removal([own, host, forgotten], POD, 3) is None
