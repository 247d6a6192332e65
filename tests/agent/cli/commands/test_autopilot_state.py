"""The layout of `operator autopilot state`."""

from agent.cli.commands.operator.servers import _format_state


def test_zones_are_sorted_and_keep_the_titles_of_empty_lists():
    zone = {"FailureTolerance": 0, "Voters": None, "Servers": ["id"]}
    state = {"Healthy": False, "FailureTolerance": 0, "OptimisticFailureTolerance": 0, "Leader": "", "Voters": None}
    lines = _format_state(state | {"Servers": {}, "RedundancyZones": {"b": zone, "a": zone}})
    details = ["Failure Tolerance: 0", "Voters:", "Servers:", "id"]
    expected = ["Voters:", "Redundancy Zones:", "a:", *details, "b:", *details, "Servers:"]
    assert [line.strip() for line in lines[4:]] == expected
