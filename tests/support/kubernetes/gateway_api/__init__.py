"""The Gateway API for tests: its definitions, and its own conformance suite. `make` gets them."""

from __future__ import annotations

from pathlib import Path

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.tools import CACHE, lacking

RELEASE = "1.6.3"
CLASS = """
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: lictor}
spec: {controllerName: lictor.io/gateways}
"""


def need_gateway_api(part: str = "definitions") -> Path:
    """The folder with the API's definitions and, if they were built, the suite; the test is skipped without `part`."""
    found = CACHE / f"gateway-api-{RELEASE}"
    if not (found / part).exists():
        lacking(f"needs the Gateway API's {part}; tests/support/kubernetes/gateway_api/make gets it with Go")
    return found


def define(kubernetes: ControlPlane, folder: Path | None = None) -> None:
    """Install the Gateway API (by default its standard channel) and lictor's gateway class in a cluster."""
    folder = folder or need_gateway_api() / "definitions"
    kubernetes.kubectl("apply", "--server-side", "-f", str(folder))
    kubernetes.kubectl("wait", "--for=condition=established", "crd", "--all")
    kubernetes.apply(CLASS)
