"""The UI's rows say why a service is not passing."""

import pytest

from agent.http.api.ui.summaries import MAX_REASON, explain_health
from model.structs.catalog import HealthCheck


def make_check(name: str, status: str, output: str = "", type_: str = "http") -> HealthCheck:
    return HealthCheck(node="n", check_id=name, name=name, status=status, output=output, type=type_)


ALIAS = make_check("alias", "critical", "Service web is critical", "alias")


@pytest.mark.parametrize(("checks", "reason"), [
    ([], ""),
    ([make_check("a", "passing", "ok")], ""),
    ([make_check("a", "warning", "slow"), make_check("b", "critical", "refused")], "b: refused"),
    ([ALIAS, make_check("b", "critical", "refused\n  by 10.0.0.1\n")], "b: refused by 10.0.0.1"),
    ([ALIAS, make_check("b", "warning", "slow")], "alias: Service web is critical"),
    ([make_check("a", "critical"), make_check("b", "critical", "refused")], "b: refused"),
    ([make_check("a", "critical")], "a: no output yet"),
    ([make_check("a", "critical", "x" * 5000)], f"a: {'x' * MAX_REASON}…"),
])  # fmt: skip
def test_the_worst_check_gives_the_reason(checks: list[HealthCheck], reason: str) -> None:
    assert explain_health(checks) == reason
