import pytest

from tests.system.mesh.proxyless.programs import LIBRARIES, prepare


@pytest.fixture(scope="session")
def commands(tmp_path_factory):
    """The command of each library's program."""
    return {library: prepare(library, tmp_path_factory.mktemp(library)) for library in LIBRARIES}
