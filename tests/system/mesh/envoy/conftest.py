"""The fixture that these tests share with the unit tests of `mesh.envoy`, and one for transparent proxies."""

import pytest

from tests.mesh.envoy.conftest import stand

__all__ = ["stand"]


@pytest.fixture(params=["all", "first-call"])
def both_forms(request, stand):
    stand.loads_on_first_call = request.param == "first-call"
