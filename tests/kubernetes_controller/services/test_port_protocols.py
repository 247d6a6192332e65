"""Where HTTP is looked for at a port that declares no protocol."""

import msgspec
import pytest

from kubernetes_controller.client.objects import Pod, Service, ServicePort
from kubernetes_controller.services.port_protocols import is_undeclared, list_likely_http


@pytest.mark.parametrize(
    ("name", "number", "expected"),
    [("metrics", 9102, True), ("", 8080, True), ("db", 5432, False), ("metrics", 2003, False), ("api", 8125, False)],
)
def test_a_name_does_not_suggest_http_at_the_port_of_a_one_way_protocol(name, number, expected):
    container = {"name": "app", "ports": [{"name": name, "containerPort": number}]}
    pod = msgspec.convert({"metadata": {"name": "sink"}, "spec": {"containers": [container]}}, Pod)
    service = msgspec.convert({"metadata": {"name": "sink"}}, Service)
    assert (number in list_likely_http(pod, "")) == expected
    assert is_undeclared(service, ServicePort(name, port=80 if number == 2003 else number), number, "", pod) == expected
