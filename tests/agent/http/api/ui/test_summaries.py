"""The UI's rows say why a service is not passing."""

import msgspec
import pytest

from agent.http.api.ui.summaries import MAX_REASON, explain_health, summarize
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService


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


def test_equal_names_in_two_namespaces_have_their_own_rows() -> None:
    proxy = NodeService(kind="connect-proxy", service="proxy", namespace="shop")
    services = (
        NodeService(service="web"),
        NodeService(service="web", namespace="shop"),
        msgspec.structs.replace(proxy, proxy=msgspec.structs.replace(proxy.proxy, destination_service_name="web")),
    )
    summaries = summarize(CheckServiceNode(node=Node(node="n1"), service=service) for service in services)
    rows = [summary.connected_row() for summary in summaries if summary.service.name == "web"]
    shown = [(row.get("Namespace"), row["InstanceCount"], row["ConnectedWithProxy"]) for row in rows]
    assert shown == [(None, 1, False), ("shop", 1, True)]
