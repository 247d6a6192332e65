"""Setup for the system tests."""

import contextlib

import pytest


@pytest.fixture(scope="package", autouse=True)
def working_directory(tmp_path_factory):
    """An empty one, because Python lets the processes that tests start import from it."""
    with contextlib.chdir(tmp_path_factory.mktemp("cwd")):
        yield
