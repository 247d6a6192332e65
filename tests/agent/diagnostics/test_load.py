"""How `lictor top` summarizes the servers' reports."""

import msgspec

from agent.diagnostics.load import summarize
from model.structs.operator import LoadReport, LoadRow


def row(caller: str, target: str, requests: int, cpu: float, **more: int) -> LoadRow:
    return LoadRow(caller, caller, cpu, method="KVS.Get", requests=requests, target=target, size=100 * requests, **more)


REPORTS = {
    "n1": LoadReport(6.0, [row("a", "key=x/", 100, 2.0), row("b", "key=x/", 50, 1.0)], 10.0),
    "n2": LoadReport(2.0, [row("a", "key=x/", 50, 1.0, forwarded=50), row("a", "key=y/", 5, 0.5)], 5.0),
    "n3": "does not respond",
}


def test_shares_are_relative_to_all_responding_servers() -> None:
    load = summarize(REPORTS)
    assert load["Servers"][2] == {"Name": "n3", "Error": "does not respond"}
    assert (load["CPU"], load["RequestsPerSecond"], load["BytesPerSecond"]) == (1.0, 16.0, 2600)
    callers = {(item["Caller"], item["Target"]): item for item in load["Callers"]}
    assert [*callers] == [("a", "key=x/"), ("b", "key=x/"), ("a", "key=y/")]
    assert callers["a", "key=x/"]["CPUShare"] == 0.4
    assert callers["a", "key=x/"]["RequestsPerSecond"] == 10.0, "a forwarded request counts where it came from"


def test_columns_can_be_left_out() -> None:
    load = summarize(REPORTS, ["caller"])
    assert [(item["Caller"], item["Method"], item["Target"]) for item in load["Callers"]] == [
        ("a", "*", "*"),
        ("b", "*", "*"),
    ]
    assert load["Callers"][0]["CPUShare"] == 0.5


def test_no_reports_give_no_callers() -> None:
    assert summarize({"n1": "has failed"})["Callers"] == []


def test_the_load_is_grouped_and_filtered_by_namespace() -> None:
    places = (("a", "shop"), ("b", "shop"), ("b", "default"))
    rows = [msgspec.structs.replace(row(caller, "key=x/", 10, 1.0), namespace=name) for caller, name in places]
    reports = {"n1": LoadReport(4.0, rows, 10.0)}
    for by in (["namespace"], ["target"]):
        shares = {item["Namespace"]: item["CPUShare"] for item in summarize(reports, by)["Callers"]}
        assert shares == {"shop": 0.5, "default": 0.25}
    (only,) = summarize(reports, namespace="default")["Callers"]
    assert (only["Caller"], only["CPUShare"]) == ("b", 0.25)
    assert all("Namespace" not in item for item in summarize(REPORTS, ["caller"])["Callers"])
