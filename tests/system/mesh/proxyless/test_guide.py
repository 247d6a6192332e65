"""docs/grpc.md, typed on a cluster of `cluster init` by a user who is not root."""

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.system.cluster.security.machines import Machine, find_commands

PAGE = "docs/grpc.md"


@pytest.mark.timeout(600)
def test_the_guide_works_on_one_host_and_across_two(tmp_path):
    with Network() as network:
        host1, host2 = (Machine(network, name, tmp_path) for name in ("host1", "host2"))
        for machine in (host1, host2):
            for name, text in zip(("server.py", "client.py"), code_blocks(PAGE, "python"), strict=True):
                (machine.home / name).write_text(text)
        _, join = find_commands(host1.type("lictor cluster init"))
        allow, deny = code_blocks(PAGE, "sh")
        assert "hello, web" in host1.type(f"set -e\n{allow}")

        host2.type(join)
        host1.type("lictor cluster allow host2 shop && lictor intention create shop api")
        host2.type("lictor cluster stop && lictor cluster start")
        host2.until("lictor services register -name=shop -grpc-native", "Registered")
        host1.until("lictor explain shop api", "lictor connect grpc -for=shop")
        host2.type("lictor connect grpc -for shop -dir=grpc >grpc.log 2>&1 &")
        host2.until("cat grpc.log", "Ready")
        assert "hello, web" in host2.type("env $(cat grpc/environment) python3 client.py")
        host1.until("lictor explain -format=json shop api", '"Works": "yes"')
        host1.until("lictor stat api", "calls may be missing: api (api on host1)")
        assert "Consul cannot configure api, shop, web" in host1.refused("lictor migrate check -back")

        assert "PERMISSION_DENIED" in host1.refused(deny)
        assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/.local/state/lictor/logs/*"))
