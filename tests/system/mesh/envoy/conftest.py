"""The fixture that these tests share with the unit tests of `mesh.envoy`."""

from tests.mesh.envoy.conftest import stand

__all__ = ["stand"]
