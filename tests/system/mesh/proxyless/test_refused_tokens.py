"""A gRPC program whose token is deleted goes on, until its rules admit a caller that is denied."""

import pytest

from tests.support.process import denying, free_ports
from tests.support.waiting import until
from tests.system.mesh.proxyless.programs import DENIED, LIBRARIES, PYTHON, Programs, shares_commands

pytestmark = shares_commands
ROOT = "?token=root"


@pytest.mark.timeout(600)
def test_a_server_without_its_token_denies_all_after_a_denial_until_the_token_is_back(commands, tmp_path):
    acl = {"tokens": {"initial_management": "root", "agent": "root"}}
    with denying(tmp_path, acl, ports={"grpc": free_ports(1)[0]}) as agent, Programs(agent) as programs:

        def allow(*callers):
            sources = [{"Name": caller, "Action": "allow"} for caller in ("audit", *callers)]
            for name in LIBRARIES:
                agent.json("PUT", f"/v1/config{ROOT}", {"Kind": "service-intentions", "Name": name, "Sources": sources})

        def list_fields(field):
            rows = agent.json("GET", f"/v1/connect/proxies{ROOT}")["Proxies"]
            return [row[field] for row in rows if row["Service"] in LIBRARIES]

        tokens = {}
        for name in (*LIBRARIES, "till"):
            port = free_ports(1)[0]
            marks = {"Connect": {"Native": True}, "Meta": {"grpc-native": "true"}}
            service = {"Name": name, "Address": "127.0.0.1", "Port": port, **marks}
            agent.until(lambda body=service: not agent.json("PUT", f"/v1/agent/service/register{ROOT}", body))
            tokens[name] = agent.json("PUT", f"/v1/acl/token{ROOT}", {"ServiceIdentities": [{"ServiceName": name}]})
            words = *(PYTHON if name == "till" else commands[name]), name, f"127.0.0.1:{port}"
            flags = f"-for={name}", f"-token={tokens[name]['SecretID']}"
            caller = programs.start(name, *agent.command("connect", "grpc", *flags, "--", *words))
        allow("till")
        for name in LIBRARIES:
            caller.expect(name, name)
            agent.json("DELETE", f"/v1/acl/token/{tokens[name]['AccessorID']}{ROOT}")
        until(lambda: set(list_fields("State")) == {"disconnected"}, 60)
        assert [caller.call(name) for name in LIBRARIES] == list(LIBRARIES)

        allow()
        until(lambda: all(list_fields("ClosedPorts")), 90, logs=lambda: str(list_fields("Reason")))
        for name in LIBRARIES:
            assert caller.call(name) in (DENIED, "UNAVAILABLE")

        allow("till")
        for name in LIBRARIES:
            again = {key: tokens[name][key] for key in ("SecretID", "ServiceIdentities")}
            agent.json("PUT", f"/v1/acl/token{ROOT}", again)
        for name in LIBRARIES:
            caller.expect(name, name)
