"""No library rejects a resource that is made from a case of `tests/mesh/golden/`."""

import asyncio
import json
import os
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from threading import RLock, Thread

import grpc
import pytest
import yaml
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse
from msgspec.structs import replace

from agent.proxyless.listeners import ListenerKey, plan_listener
from connect_proxy.proxyless.directory import ProgramDirectory
from mesh.identity.certificates import to_pkcs8
from mesh.proxyless.bootstrap import ProgramCredentials, Subject
from mesh.proxyless.stream import WorldStream
from model.structs.catalog import ConnectProxyConfig
from tests.mesh import recorder
from tests.mesh.proxyless.world import SERVER, compose_listener
from tests.support.process import dev_agent, free_ports
from tests.support.waiting import until
from tests.system.mesh.proxyless.programs import LIBRARIES, Program, shares_commands

pytestmark = [pytest.mark.timeout(1500), shares_commands]


async def compose_cases():
    """Return the snapshots of each service's server, and of the target that leads to it."""
    cases = {}
    for path in sorted(recorder.GOLDEN.rglob("*.yaml")):
        documents = json.loads(json.dumps([item for item in yaml.safe_load_all(path.read_text()) if item], default=str))
        workloads = recorder.find_workloads(documents)
        _, entries = await recorder.apply_file(documents, workloads)
        mesh = recorder.Mesh(workloads, in_pods=False)
        await mesh.register({item.namespace for item in (*workloads, *entries)})
        for entry in entries.values():
            mesh.world.server.store.config_entries.put(102, entry)
        instances = {
            name: replace(proxy, kind="", service=proxy.destination.name, port=8080, proxy=ConnectProxyConfig())
            for name, proxy in mesh.proxies.items()
        }
        for item in workloads:
            server = await compose_listener(mesh.world, instances[str(item)], SERVER)
            name = f"{item.name}.service.{item.namespace}.ns.consul"
            target = await compose_listener(mesh.world, instances[str(recorder.CLIENT)], name)
            cases[f"{path.stem} {item}"] = server, on_loopback(target, free_ports(1)[0])
    return cases


def on_loopback(snapshot, port):
    """The libraries connect to all endpoints at once."""

    def move(endpoints, address):
        return tuple(replace(item, address=address, port=port) for item in endpoints)

    clusters = tuple(replace(item, endpoints=move(item.endpoints, "localhost")) for item in snapshot.clusters)
    endpoints = {name: move(items, "127.0.0.1") for name, items in snapshot.endpoints.items()}
    return replace(snapshot, clusters=clusters, endpoints=endpoints)


class Server(grpc.GenericRpcHandler):
    """Serves one case at a time, and notes what is acknowledged."""

    def __init__(self, case):
        self.case, self.lock, self.streams, self.library = case, RLock(), {}, ""
        self.sent, self.accepted, self.rejections = {}, set(), []

    def service(self, details):
        def handle(requests, context):
            queue, stream = SimpleQueue(), WorldStream()
            with self.lock:
                self.streams[stream] = queue
            context.add_callback(lambda: queue.put(None))
            Thread(target=self._read, args=(stream, requests), daemon=True).start()
            return iter(queue.get, None)

        return grpc.stream_stream_rpc_method_handler(handle, DiscoveryRequest.FromString)

    def _read(self, stream, requests):
        with pytest.raises((grpc.RpcError, StopIteration)):
            while request := next(requests):
                with self.lock:
                    self.library = self.library or request.node.user_agent_name
                    if request.HasField("error_detail"):
                        self.rejections.append(request.error_detail.message)
                    self.accepted.update(self.sent.pop((stream, request.response_nonce), ()))
                    stream.receive(request)
                    self.send()

    def send(self):
        """Send what is due; returns whether the library has judged all resources of both listeners."""
        with self.lock:
            listeners = {}
            for stream, queue in self.streams.items():
                for name in stream.listeners:
                    plan = plan_listener(ListenerKey(name, library=self.library), ())
                    listeners[name] = plan.translate(self.case[plan.port is None])
                for encoded in stream.responses(listeners):
                    response = DiscoveryResponse.FromString(encoded)
                    self.sent[stream, response.nonce] = [item.value for item in response.resources]
                    queue.put(encoded)
            return len(listeners) == 2 and all(
                self.accepted.issuperset(x.resources.values()) for x in listeners.values()
            )


@pytest.fixture(scope="module")
def cases():
    return asyncio.run(compose_cases())


@pytest.fixture(scope="module")
def credentials(tmp_path_factory):
    with dev_agent(tmp_path_factory.mktemp("agent")) as agent:
        leaf = agent.until(lambda: agent.json("GET", "/v1/agent/connect/ca/leaf/web"))
        root = agent.json("GET", "/v1/connect/ca/roots")["Roots"][0]["RootCert"]
    return ProgramCredentials(leaf["CertPEM"], to_pkcs8(leaf["PrivateKeyPEM"]), {"": root})


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_accepts_every_resource(commands, cases, credentials, library, tmp_path_factory):
    directory, handler = ProgramDirectory(tmp_path_factory.mktemp("x")), Server(next(iter(cases.values())))
    directory.write(Subject("web"), credentials)
    server = grpc.server(ThreadPoolExecutor(8), [handler])
    server.add_insecure_port(f"unix://{directory.socket}")
    server.start()
    command = *commands[library], "web", f"127.0.0.1:{free_ports(1)[0]}"
    program = Program(command, os.environ | directory.environment, directory.path / "log")
    try:
        program.call("any")
        assert len(cases) > 70
        for name, handler.case in cases.items():
            until(lambda: handler.send() or handler.rejections, what=name, logs=program.log.read_text, interval=0.01)
            assert not handler.rejections, name
    finally:
        program.stop()
        server.stop(0)
