import sys
from pathlib import Path

import pytest

from tests.system.clients.go_build import build
from tests.system.mesh.live.mesh import running_mesh
from tests.system.mesh.spiffe.programs import Host

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def spiffe_commands(tmp_path_factory):
    go = build(HERE / "go", ".", tmp_path_factory.mktemp("go") / "program")
    return {"go": [go], "python": [sys.executable, "-P", HERE / "program.py"]}


@pytest.fixture(scope="module")
def cluster(spiffe_commands, tmp_path_factory):
    with running_mesh(tmp_path_factory.mktemp("mesh"), 174, has_workload_api=True) as mesh:
        yield mesh
        assert [item.host for item in (mesh.agent, *mesh.servers) if "Traceback" in item.log.read_text()] == []


@pytest.fixture
def host(cluster, spiffe_commands):
    with Host(cluster, spiffe_commands) as host:
        yield host
