"""Random changes of a mesh with gRPC programs, SPIFFE programs and Envoys on both sides, judged by `live/world.py`."""

import json
import os
import random
import signal

import pytest

from tests.mesh.envoy.issuer import issuer
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.mesh.live.mesh import running_mesh
from tests.system.mesh.live.world import DENIED, NEAR, NOBODY, PATHS, World, random_entry
from tests.system.mesh.proxyless.programs import Programs, shares_commands

SEQUENCES = int(os.environ.get("LICTOR_MESH_SEQUENCES", "15"))
SEED = os.environ.get("LICTOR_MESH_SEED", "1")
STATUSES = {"PERMISSION_DENIED": DENIED, "UNAVAILABLE": NOBODY}
TWIN = "alt2"
"""A SPIFFE program, which responds whenever alt1 does."""


def change(chance, agent, world):
    kind = chance.choices(("entry", "deletion", "health", "leader", "root", "restart"), (20, 6, 10, 1, 1, 0.5))[0]
    if kind == "entry" and (entry := random_entry(chance, far=False))["Name"] == "web":
        if agent.request("PUT", "/v1/config", entry)[0] == 200:
            closed = {"Sources": [{"Name": "*", "Action": "deny"}]}  # No instance of web can verify a token.
            world.entries[entry["Kind"]] = closed if "JWT" in entry else entry
    elif kind == "deletion" and world.entries:
        if agent.request("DELETE", f"/v1/config/{(name := chance.choice(sorted(world.entries)))}/web")[0] == 200:
            del world.entries[name]
    elif kind == "health":
        name, is_down = chance.choice(sorted(NEAR)), chance.random() < 0.4
        for instance in (name, TWIN) if name == "alt1" else (name,):
            agent.json("PUT", f"/v1/agent/service/maintenance/{instance}?enable={str(is_down).lower()}")
        world.health[name] = "critical" if is_down else "passing"
    elif kind == "leader":
        agent.request("PUT", "/v1/operator/raft/transfer-leader")
    elif kind == "root":
        bits = 640 - agent.json("GET", "/v1/connect/ca/configuration")["Config"].get("PrivateKeyBits", 256)
        config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": bits}}
        agent.json("PUT", "/v1/connect/ca/configuration", config)
    elif kind == "restart":
        agent.stop(signal.SIGKILL)
        agent.start()
    until(lambda: agent.json("PUT", "/v1/kv/there", b"x"))


def start_spiffe_program(mesh, command, name, service):
    (port,) = free_ports(1)
    definition = {"ID": name, "Name": service, "Address": "127.0.0.1", "Port": port, "Connect": {"Native": True}}
    mesh.agent.json("PUT", "/v1/agent/service/register", {**definition, "Identity": {"User": str(os.getuid())}})
    socket = json.loads(mesh.agent.config.read_text())["workload_api"]["socket"]
    env = {"SPIFFE_ENDPOINT_SOCKET": f"unix://{socket}", "SPIFFE_HINT": name}
    return mesh.start(name, (*command, name, f"127.0.0.1:{port}"), env)


def judge(caller, target, path, world, expected):
    def list_answers():
        return {STATUSES.get(name, name) for name in caller.count(16, target, f"{path}x/Name")}

    until(
        lambda: list_answers() == expected | ({TWIN} if "alt1" in expected else set()),
        logs=lambda: f"{caller.log} {path} {list_answers()} {caller.error}\n{world}",
    )


@shares_commands
@pytest.mark.timeout(1500 + 10 * SEQUENCES)
def test_responses_match_the_model_after_random_changes(commands, tmp_path):
    with running_mesh(tmp_path, 172, has_workload_api=True) as cluster, Programs(cluster.agent) as mesh:
        cluster.write("proxy-defaults", "global", Config={"protocol": "grpc"})
        mesh.agent.json("PUT", "/v1/config", issuer("issuer")[0])
        for name, library in (("web1", "python"), ("web2", "go")):
            mesh.native(name, commands[library], "web", Meta={"version": NEAR[name][1]})
        mesh.proxied("alt1", "envoy", {}, "alt")
        start_spiffe_program(mesh, commands["go"], TWIN, "alt")
        direct = start_spiffe_program(mesh, commands["go"], "direct", "shop")
        (port,) = free_ports(1)
        callers = {mesh.native(library, command, "shop"): "web" for library, command in commands.items()}
        callers[mesh.proxied("shop", "envoy", {"web": port})] = port
        world, chance = World(dict.fromkeys(NEAR, "passing")), random.Random(SEED)
        for _ in range(SEQUENCES):
            for _ in range(chance.randint(1, 5)):
                change(chance, mesh.agent, world)
            for path in PATHS:
                for caller, target in callers.items():
                    judge(caller, target, path, world, world.answers(path))
                for name in ("web1", "web2"):
                    judge(direct, mesh.ports[name], path, world, world.direct_answers(name, path))
        assert [name for name, program in mesh.started.items() if "gRPC rejects" in program.log.read_text()] == []
        assert "Traceback" not in mesh.agent.log.read_text()
