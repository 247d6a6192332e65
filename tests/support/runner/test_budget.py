"""Which system tests a run chooses, and how all of them are divided into parts."""

import pytest

from agent.config.version import PACKAGES
from tests.support.runner import budget
from tests.support.runner.areas import SUBJECTS, find_changed_folders, list_areas, list_modules
from tests.support.runner.budget import ALONE, ALWAYS, Reason
from tests.support.runner.history import History
from tests.support.runner.records import Record, read_records
from tests.support.sources import list_sources
from tests.support.tools import ROOT

ONE_MINUTE = Record(seconds=240, cpu=0, serial=1)
"""It keeps all four workers busy for a minute."""


def make_records(count):
    return {f"tests/system/cli/test_{number}.py": ONE_MINUTE for number in range(count)}


@pytest.mark.parametrize(
    ("records", "minutes"),
    [
        ({}, 0),
        ({"a": ONE_MINUTE, "b": ONE_MINUTE}, 2),
        ({"a": Record(seconds=360, cpu=360, serial=1)}, 3),
        ({"a": Record(300, 0, 300), "b": Record(300, 0, 300)}, 5),
        ({"a": Record(300, 0, 300, "shared"), "b": Record(300, 0, 300, "shared")}, 10),
        ({"a": ONE_MINUTE, ALONE[0]: ONE_MINUTE}, 5),
    ],
    ids=["nothing", "workers", "cores", "side by side", "one group", "alone"],
)
def test_the_estimate_follows_the_tightest_limit(records, minutes):
    assert budget.estimate_minutes(records, records) == minutes


@pytest.mark.parametrize("count", [30, 300])
def test_the_cost_does_not_grow_with_the_number_of_tests(count):
    records = make_records(count)
    assert len(budget.fill_budget(records, records, 10)) == 10
    assert len(budget.fill_budget(records, {}, 10)) == 20, "unrecorded modules have a cost, too"


def test_a_smaller_module_takes_the_place_of_one_that_does_not_fit():
    records = {"first": ONE_MINUTE, "large": Record(600, 0, 600), "small": ONE_MINUTE}
    assert budget.fill_budget(records, records, 2) == ["first", "small"]


def test_failed_and_changed_modules_come_before_changed_areas_and_the_rotation():
    other, in_area, changed, failed = (f"tests/system/{area}/test_it.py" for area in ("cli", "ui", "http", "mesh"))
    reasons = budget.rank([other, in_area, changed, failed, ALWAYS[0]], {"ui/static/app.js", changed}, {failed})
    assert list(reasons.items()) == [
        (ALWAYS[0], Reason.ALWAYS),
        (failed, Reason.FAILED),
        (changed, Reason.CHANGED),
        (in_area, Reason.AREA),
        (other, Reason.ROTATION),
    ]


def test_the_rotation_reaches_every_module_before_it_repeats_one():
    records, history, ran = make_records(40), History(), []
    for commit in "abcd":
        chosen = budget.fill_budget(budget.order_rotation(records, history.last_runs, commit), records, 10)
        history.add_pass(commit, chosen, ())
        ran += chosen
    assert sorted(ran) == sorted(records)


def test_new_machines_rotate_by_the_commit():
    modules = make_records(20)
    chosen = {module for commit in range(30) for module in budget.order_rotation(modules, {}, str(commit))[:5]}
    assert chosen == set(modules)


def test_parts_have_every_module_once_and_keep_groups_together():
    records = make_records(25) | dict.fromkeys("ab", Record(60, 0, 60, "shared"))
    parts = budget.divide(records, records, 10)
    assert len(parts) == 3 and max(budget.estimate_minutes(part, records) for part in parts) <= 10
    assert sorted(module for part in parts for module in part) == sorted(records)
    assert all(("a" in part) == ("b" in part) for part in parts)


def test_a_group_that_is_longer_than_a_part_is_divided():
    records = dict.fromkeys("ab", Record(60, 0, 60, "shared"))
    assert budget.divide(records, records, 1.5) == [["a"], ["b"]]
    with pytest.raises(ValueError, match="a: longer than a part"):
        budget.divide(records, records, 0.5)


@pytest.mark.parametrize(
    ("file", "areas"),
    [
        ("agent/balancer/deleted.py", {"balancer"}),
        ("Vagrantfile", {"deploy"}),
        ("docs/grpc.md", {"docs", "mesh/proxyless"}),
        ("tests/system/mesh/live/world.py", {"mesh/live"}),
        ("tests/system/conformance/scenarios/kv/new.json", {"conformance"}),
        ("tests/system/cli/test_lock.py", set()),
        ("tests/system/durations.tsv", set()),
        ("tests/kv/test_keys.py", set()),
    ],
)
def test_a_changed_file_selects_its_areas(file, areas):
    assert find_changed_folders({file}) == {f"tests/system/{area}" for area in areas}


def test_every_area_has_subjects_that_exist():
    areas = list_areas(ROOT)
    assert {area.partition("/")[0] for area in areas} <= SUBJECTS.keys() <= set(areas)
    paths = [*ALWAYS, *ALONE, *(subject for subjects in SUBJECTS.values() for subject in subjects)]
    assert [path for path in paths if not any(ROOT.glob(path))] == []


def test_every_source_folder_belongs_to_an_area():
    folders = {file.parent.relative_to(ROOT) for file in list_sources(*PACKAGES)}
    assert [folder for folder in folders if not find_changed_folders({f"{folder}/new.py"})] == []


def test_every_module_fits_the_budget():
    records = read_records(ROOT)
    modules = [module for module in list_modules(ROOT) if module not in budget.ONLY_IN_ALL]
    minutes = {module: budget.estimate_minutes({*ALWAYS, module}, records) for module in modules}
    assert [module for module in minutes if minutes[module] > budget.BUDGET_MINUTES] == [], "split these"
