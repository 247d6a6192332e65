"""Setup for the system tests."""

import contextlib

import grpc
import pytest


@pytest.fixture(scope="package", autouse=True)
def working_directory(tmp_path_factory):
    """An empty one, because Python lets the processes that tests start import from it."""
    with contextlib.chdir(tmp_path_factory.mktemp("cwd")):
        yield


@pytest.fixture(scope="session", autouse=True)
def grpc_threads():
    """gRPC connects from threads that last as long as any of its objects, so no test may start them in its own network.

    A client in such a network needs `netns.call_in_process`.
    """
    with grpc.insecure_channel("127.0.0.1:1"):
        yield
