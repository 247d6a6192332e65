"""Registrations of proxies for the controller's tests."""

from collections.abc import Mapping, Sequence
from typing import Any

from kubernetes_controller.services.registrations import Registrations


def proxy(name: str, status: str = "passing", ports: Sequence[Mapping[str, Any]] = ()) -> Registrations:
    """The registration of a Pod that provides a service."""
    service = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": name, "LocalServicePorts": ports}}
    return {("n", "p"): {"Service": service, "Check": {"Status": status}}}
