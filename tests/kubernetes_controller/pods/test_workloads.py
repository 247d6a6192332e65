"""The callers that policies have to know by their services."""

import pytest

from kubernetes_controller.client.objects import Metadata, Pod, PodSpec, Service, ServiceSpec
from kubernetes_controller.namespaces import Mirroring, NamespaceMap
from kubernetes_controller.pods.workloads import Workloads


@pytest.mark.parametrize(("has_accounts", "services"), [(True, []), (False, ["default/prod/web"])])
def test_an_account_is_resolved_to_services_unless_certificates_name_it(has_accounts, services):
    pod = Pod(Metadata("web-1", "prod", labels={"app": "web"}), PodSpec(service_account_name="shop"))
    service = Service(Metadata("web", "prod"), ServiceSpec(selector={"app": "web"}))
    mirrored = NamespaceMap(Mirroring(is_enabled=True))
    workloads = Workloads([pod], [service], grants=(), namespaces=mirrored, has_accounts=has_accounts)
    assert workloads.find_callers(["/ns/prod/sa/shop"]).certain == (
        ["default/prod/shop", *services] if services else []
    )
