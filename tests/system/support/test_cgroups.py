"""The cgroups of tests that run side by side."""

import subprocess

from tests.support.cgroups import child_cgroup
from tests.support.netns import PREFIX


def test_a_new_cgroup_sweeps_away_only_those_of_ended_runs(tmp_path):
    with subprocess.Popen(["true"]) as ended:
        pass
    (tmp_path / f"{PREFIX}-{ended.pid}-a/inner").mkdir(parents=True)
    (foreign := tmp_path / f"{PREFIX}-demo-a").mkdir()
    with child_cgroup(tmp_path) as first, child_cgroup(tmp_path) as second:
        assert set(tmp_path.iterdir()) == {foreign, first, second}
    assert list(tmp_path.iterdir()) == [foreign]
