"""Load accounting: totals stay correct and heavy callers stay visible, however many callers there are."""

from model import load
from model.load import ANY, MAX_ROWS, WINDOW, Load, Usage, merge_small


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def make_load() -> tuple[Load, Clock]:
    clock = Clock()
    return Load(clock, lambda: clock.now / 2), clock


def add(
    account: Load, caller: str, target: str = "", seconds: float = 1.0, method: str = "KVS.Get", namespace: str = ""
) -> None:
    usage = Usage(caller)
    usage.name(method, target, "", namespace)
    usage.seconds, usage.size = seconds, 10
    account.add_usage(usage)


def test_a_report_covers_the_last_seconds_only() -> None:
    account, clock = make_load()
    add(account, "a")
    clock.now += WINDOW
    add(account, "a")
    add(account, "b")
    clock.now += 1.0
    report = account.report()
    assert (report.seconds, report.cpu_seconds) == (WINDOW + 1, (WINDOW + 1) / 2)
    assert {key[0]: (row.requests, row.seconds, row.size) for key, row in report.rows.items()} == {
        "a": (2, 2.0, 20),
        "b": (1, 1.0, 10),
    }
    clock.now += WINDOW
    add(account, "c")
    assert {key[0] for key in account.report().rows} == {"a", "b", "c"}
    clock.now += 10 * WINDOW
    assert account.report().rows == {}


def test_callers_are_keyed_by_token_when_tokens_are_in_use() -> None:
    account, _ = make_load()
    usage = Usage("10.0.0.1")
    usage.name("KVS.Get", "", "secret")
    account.add_usage(usage)
    account.uses_tokens = True
    account.add_usage(usage)
    assert {key[0]: row.address for key, row in account.report().rows.items()} == {
        "10.0.0.1": "10.0.0.1",
        "secret": "10.0.0.1",
    }


def test_heavy_callers_stay_visible_among_any_number_of_others() -> None:
    account, _ = make_load()
    count = 5 * MAX_ROWS
    for number in range(count):
        add(account, "reads everything", f"key={number}/")
        add(account, f"10.0.{number}", "key=popular/")
        add(account, f"rare-{number}", f"key=rare-{number}/", 0.1, "KVS.List")
        if number % 10 == 0:
            add(account, "heavy", "key=heavy/", 100.0)
        assert len(account.rows) <= MAX_ROWS
    rows = account.report().rows
    sums = {key[:3]: row.seconds for key, row in rows.items()}
    assert sums["heavy", "KVS.Get", "key=heavy/"] == 10 * count
    assert sums["reads everything", "KVS.Get", ANY] > 0.8 * count
    assert sums[ANY, "KVS.Get", "key=popular/"] > 0.8 * count
    assert round(sum(sums.values())) == round(12.1 * count)
    assert sum(row.requests for row in rows.values()) == 3 * count + count // 10
    assert len(merge_small(rows)) <= 2 * load.KEPT_ROWS + 2


def test_a_heavy_namespace_stays_visible_among_any_number_of_others() -> None:
    account, _ = make_load()
    count = 2 * MAX_ROWS
    for number in range(count):
        add(account, f"pod-{number}", f"key={number}/", namespace="shop")
        add(account, "reads everywhere", "key=a/", namespace=f"team-{number}")
        add(account, f"rare-{number}", "key=a/", 0.1, namespace=f"rare-{number}")
    rows = merge_small(account.report().rows)
    assert len(rows) <= 3 * load.KEPT_ROWS + 2
    assert sum(row.seconds for key, row in rows.items() if key[3] == "shop") > 0.8 * count
    assert sum(row.seconds for key, row in rows.items() if key[0] == "reads everywhere") > 0.8 * count
    assert sum(row.requests for row in rows.values()) == 3 * count


def test_a_child_process_is_charged_to_its_request() -> None:
    account, _ = make_load()
    usage = Usage("a")
    account.add_usage(usage)
    account.add_offloaded(usage, 7.0)
    report = account.report()
    (row,) = report.rows.values()
    assert (row.requests, row.seconds, report.cpu_seconds) == (1, 7.0, 7.0)


def test_a_sample_counts_for_many_requests() -> None:
    account, _ = make_load()
    account.add_sample("a", "DNS", 0.5, 100, 16)
    (row,) = account.report().rows.values()
    assert (row.requests, row.seconds, row.size) == (16, 8.0, 1600)
