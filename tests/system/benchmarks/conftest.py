"""Setup for the tests of the benchmarks."""

import pytest


@pytest.fixture(scope="module")
def working_directory():
    """The checkout, where the benchmarks find their load generators."""
