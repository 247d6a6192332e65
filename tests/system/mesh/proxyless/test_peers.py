"""gRPC programs on a host of their own fail over to a peer, through its mesh gateway."""

import pytest

from tests.support.waiting import until
from tests.system.mesh.live.hosts import running_hosts
from tests.system.mesh.proxyless.programs import Programs, shares_commands


@shares_commands
@pytest.mark.timeout(1500)
def test_a_peer_is_called_with_its_own_roots_and_server_name(commands, tmp_path):
    with running_hosts(tmp_path) as hosts, Programs(hosts.b.agent) as west, Programs(hosts.east.agent) as east:
        for mesh in (west, east):
            mesh.write("proxy-defaults", "global", Config={"protocol": "grpc"})
        east.write("exported-services", "default", Services=[{"Name": "api", "Consumers": [{"Peer": "west"}]}])
        west.write("service-resolver", "api", Failover={"*": {"Targets": [{"Peer": "east"}]}})
        with hosts.east.host.inside():
            east.proxied("api", "envoy", {})
        until(lambda: west.agent.json("GET", "/v1/health/connect/api?peer=east&passing"), logs=hosts.logs)
        with hosts.b.host.inside():
            callers = [west.native(library, commands[library]) for library in ("python", "go", "java")]
        for caller in callers:
            caller.expect("api", "api.service.east.peer.consul")
            caller.expect("api", "api")

        with hosts.b.host.inside():
            west.native("near", service="api")
        for caller in callers:
            caller.expect("near", "api")
