"""The shared fixture for meshes of real Envoys."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.mesh.envoy.stand import Stand


@pytest.fixture
def stand(tmp_path: Path) -> "Iterator[Stand]":
    """Services with an Envoy each; without Envoy the test is skipped."""
    pytest.importorskip("envoy.config", reason="needs the extra `envoy`")
    from tests.mesh.envoy.stand import Stand

    mesh = Stand(tmp_path)
    try:
        yield mesh
    finally:
        mesh.stop()
