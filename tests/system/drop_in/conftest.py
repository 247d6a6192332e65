import os

import pytest

from tests.support.process import LICTOR
from tests.system.drop_in.lab import Lab

PROGRAMS = {"lictor": LICTOR}
if os.environ.get("CONSUL"):
    PROGRAMS["consul"] = os.environ["CONSUL"]


@pytest.fixture(scope="module", params=PROGRAMS)
def program(request):
    return PROGRAMS[request.param]


@pytest.fixture
def lab(program, tmp_path):
    """A lab whose agents end with the test."""
    with Lab(program, tmp_path) as lab:
        yield lab


@pytest.fixture(scope="module")
def shared_lab(program, tmp_path_factory):
    """A lab for the agents that the tests of a module share."""
    with Lab(program, tmp_path_factory.mktemp("shared")) as lab:
        yield lab


@pytest.fixture
def lictor_only(program):
    """For a test of a feature that Consul lacks, or of a listed difference."""
    if program != LICTOR:
        pytest.skip("Consul behaves differently")
