"""A sidecar that has logged in calls another datacenter, while both are upgraded from 0.8."""

import json

import pytest

from kubernetes_controller.pods.access_control import discovery_rules
from model.acl.identities import ANONYMOUS_ID
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, Lab, acl_settings
from tests.system.upgrade.releases import checkout, program

pytestmark = pytest.mark.timeout(300)
ACL = acl_settings({"replication": MANAGEMENT_TOKEN}, enable_token_replication=True)


def start_service(mesh, name, token, **proxy):
    service = Service(name)
    mesh.callback(service.shutdown)
    (port,) = free_ports(1)
    sidecar = {"Port": port, "Check": {"TCP": f"127.0.0.1:{port}", "Interval": "1s"}, "Proxy": proxy}
    body = {"Name": name, "Port": service.server_port, "Connect": {"SidecarService": sidecar}}
    mesh.agent.put("agent/service/register", body, token)
    return mesh.envoy(name, f"-sidecar-for={name}", f"-token={token}")


def test_calls_go_on_with_the_anonymous_permissions_that_kubernetes_has(tmp_path):
    with Lab(program(checkout("5e77d02")), tmp_path) as lab:
        near = lab.start_server(acl=ACL, primary_datacenter="dc1")
        wan = [near.address("serf_wan")]
        far = lab.start_server(acl=ACL, primary_datacenter="dc1", datacenter="dc2", retry_join_wan=wan)
        policy = near.put("acl/policy", {"Name": "dns", "Rules": json.dumps(discovery_rules(False))})
        near.put(f"acl/token/{ANONYMOUS_ID}", {"Policies": [{"ID": policy["ID"]}]})
        near.write_entry("service-intentions", "db", Sources=[{"Name": "web", "Action": "allow"}])
        token = near.put("acl/token", {"Local": True, "ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
        callers, called = (lab.enter_context(Mesh(server, server.folder / "mesh")) for server in (near, far))
        (port,) = free_ports(1)
        upstream = {"DestinationName": "db", "Datacenter": "dc2", "LocalBindPort": port}
        envoy = start_service(called, "db", MANAGEMENT_TOKEN)
        start_service(callers, "web", token, Upstreams=[upstream])
        until(lambda: ask(port) == (200, "db"))

        for server in (near, far):
            server.program = Agent.program
            server.restart()
            assert ask(port) == (200, "db")
            envoy.terminate()  # The caller must learn of the next one's port.
            envoy.wait(30)
            envoy = start_service(called, "db", MANAGEMENT_TOKEN)
            until(lambda: ask(port) == (200, "db"))
        assert "local token" not in near.log.read_text()

        near.put(f"acl/token/{ANONYMOUS_ID}", {})
        until(lambda: near.get("catalog/service/db?dc=dc2", token) == [])
        until(lambda: "local token" in near.log.read_text())
