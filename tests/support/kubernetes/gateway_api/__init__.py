"""The Gateway API for tests: its definitions, and its own conformance suite. `make` gets them."""

from __future__ import annotations

from pathlib import Path

from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.sandbox import run_outside
from tests.support.tools import CACHE, lacking, need_program

RELEASE = "1.6.3"
CLASS = """
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: lictor}
spec: {controllerName: lictor.io/gateways}
"""


def need_gateway_api(part: str = "definitions") -> Path:
    """The folder with the API's definitions and its suite. Gets `part` if it is missing, or skips the test."""
    found = CACHE / f"gateway-api-{RELEASE}"
    if not (found / part).exists():
        need_program("go")
        done = run_outside([Path(__file__).with_name("make"), part], capture_output=True, text=True)
        if not (found / part).exists():  # If `make` failed, another test may have been faster.
            lacking(f"needs the Gateway API's {part}: {done.stderr[-500:]}")
    return found


def define(kubernetes: ControlPlane, folder: Path | None = None) -> None:
    """Install the Gateway API (by default its standard channel) and lictor's gateway class in a cluster."""
    folder = folder or need_gateway_api() / "definitions"
    kubernetes.kubectl("apply", "--server-side", "-f", str(folder))
    kubernetes.kubectl("wait", "--for=condition=established", "crd", "--all")
    kubernetes.apply(CLASS)
