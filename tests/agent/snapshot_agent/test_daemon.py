"""`snapshot agent`: rotation of old snapshots."""

from agent.snapshot_agent.storage import find_outdated

OLD = 10**18


def test_only_files_with_the_agents_own_names_are_rotated_out() -> None:
    own = [f"consul-{OLD + number}.snap" for number in (3, 20, 100)]
    others = [f"consul-{middle}.snap" for middle in ("a", "1", "20240101", "1704067200", f"0{OLD}", "0" * 19)]
    names = [*reversed(own), *others, f"{own[0]}.partial"]
    assert find_outdated(names, 1) == own[:2]
    assert find_outdated(names, 9) == []


def test_the_snapshots_of_a_lost_state_are_not_rotated_out() -> None:
    names = [f"consul-{OLD + number}.snap" for number in (1, 2, 11, 12, 13)]
    assert find_outdated(names, 1, OLD + 10) == names[2:4]
    assert find_outdated(names, 1, OLD) == names[:4]
