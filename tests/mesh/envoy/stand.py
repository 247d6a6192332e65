"""A mesh of real Envoys on loopback, configured from snapshots that the real endpoints supply."""

import asyncio
import http.client
import json
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from cryptography import x509

from mesh.envoy.bootstrap.config import enable_internal_listeners
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import ADDRESS_TABLES, INTERNAL_LISTENERS, MIN_RELEASE, TESTED_VERSION
from mesh.identity import certificates
from mesh.naming import ServiceIdentity
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.calls.shared_parts import TransparentSnapshot
from mesh.snapshot.dependencies import Dependency, Identity, Roots
from mesh.snapshot.draft import PodServices
from mesh.snapshot.parts import Leaf, TrustBundle
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService
from tests.mesh.envoy.apps import HOST, HttpApp, TcpApp, envoy_binary
from tests.mesh.envoy.control_plane import ControlPlane
from tests.mesh.envoy.dialing import list_all_keys, translate_dialed
from tests.mesh.envoy.fields import unknown_fields
from tests.mesh.snapshot.world import TRUST, World
from tests.support.process import free_ports
from tests.support.waiting import until

DEADLINE = 60.0


class Stand(World):
    """Services with an Envoy each."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.plane = ControlPlane()
        self.envoy_version = f"{TESTED_VERSION}+{INTERNAL_LISTENERS}"
        """The version that resources are made for."""
        self.loads_on_first_call = False
        """Whether transparent proxies have that form. This control plane cannot be asked, so they get all services."""
        self._key = certificates.generate_key()
        self._root = certificates.create_root(self._key, TRUST, 7, time.time(), 3600, "test")
        self.root = certificates.to_pem(self._root)
        self._leafs: dict[Identity, Leaf] = {}
        self.apps: dict[str, Any] = {}
        self.proxies: dict[str, NodeService] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    async def answer(self, need: Dependency[Any]) -> Any:
        if isinstance(need, Roots):
            return TrustBundle(TRUST, (self.root,))
        if isinstance(need, Identity):
            if need not in self._leafs:
                self._leafs[need] = self._sign(need)
            return self._leafs[need]
        return await super().answer(need)

    def _sign(self, need: Identity) -> Leaf:
        key = certificates.generate_key()
        who = ServiceIdentity(TRUST, "default", "dc1", need.service)
        request, identity = certificates.load_request(certificates.create_request(key, who, need.dns_names))
        serial = len(self._leafs) + 9
        names = [x509.DNSName(name) for name in need.dns_names]
        issued = certificates.sign_leaf(request, identity, self._root, self._key, serial, time.time(), 3600, names)
        return Leaf(issued.pem, certificates.key_pem(key), issued.valid_before, who.uri)

    async def add(
        self, name: str, app: HttpApp | TcpApp | None = None, instance: str = "", zone: str = "", **proxy: Any
    ) -> int:
        """Start a service with its proxy; `instance` tells several apart. Returns the port for the mesh.

        The region is what `zone` begins with, up to a hyphen.
        """
        instance = instance or name
        if app is not None:
            self.apps[instance] = app
        (port,) = free_ports(1)
        local = app.port if app is not None else 1
        await self.register(f"node-{instance}", HOST, Service=name, ID=instance, Port=local)
        settings = {"DestinationServiceName": name, "LocalServicePort": local, **proxy}
        place = {"Locality": {"Region": zone.partition("-")[0], "Zone": zone}} if zone else {}
        await self.start(f"{instance}-sidecar-proxy", "connect-proxy", port, settings, f"node-{instance}", **place)
        return port

    async def start(
        self, name: str, kind: str, port: int, proxy: dict[str, Any], node: str = "edge", **more: Any
    ) -> None:
        """Register a proxy or gateway and start its Envoy."""
        service = await self.register(node, HOST, Service=name, Address=HOST, Kind=kind, Port=port, Proxy=proxy, **more)
        self.proxies[name] = service
        await self.push()
        self.start_envoy(name)

    def start_envoy(self, name: str) -> None:
        """Start the Envoy that gets the resources of a name."""
        self.processes[name] = self._run(name)

    def restart_envoy(self, name: str) -> None:
        """Replace an Envoy with one that has no resources, and forget what was rejected."""
        self.processes[name].kill()
        self.processes[name].wait()
        self.plane.resources.pop(name, None)
        self.plane.streams.pop(name, None)
        self.plane.refused.clear()
        self.start_envoy(name)

    async def push(self) -> None:
        """Bring every Envoy up to date."""
        for name, service in self.proxies.items():
            pod = PodServices(ScopedID(service.id, ""), service) if has_pod_address(service) else None
            shared = await self.compose_shared(service, pod)
            snapshot = shared.whole()
            if self.loads_on_first_call and isinstance(shared, TransparentSnapshot):
                resources = translate_dialed(shared, list_all_keys(shared)).resources
                unknown = unknown_fields(resources, ADDRESS_TABLES)
                assert not unknown, f"see fields.py: {sorted(unknown)}"
                self.plane.set(name, resources)
                continue
            self.plane.set(name, translate_snapshot(snapshot, envoy_version=self.envoy_version))
            if not any(part.custom for part in (*snapshot.listeners, *snapshot.clusters)):
                for minor in (MIN_RELEASE[1], 28, 38, 99):
                    resources = translate_snapshot(snapshot, lambda _: None, f"1.{minor}.0+{INTERNAL_LISTENERS}")
                    unknown = unknown_fields(resources, (1, minor))
                    assert not unknown, f"Envoy 1.{minor} may not know these; see fields.py: {sorted(unknown)}"

    def _run(self, name: str) -> subprocess.Popen[bytes]:
        binary = envoy_binary()
        assert binary is not None
        cluster = {
            "name": "ads",
            "type": "STATIC",
            "typed_extension_protocol_options": {
                "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                    "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                    "explicit_http_config": {"http2_protocol_options": {}},
                }
            },
            "load_assignment": {
                "cluster_name": "ads",
                "endpoints": [
                    {
                        "lb_endpoints": [
                            {
                                "endpoint": {
                                    "address": {"socket_address": {"address": HOST, "port_value": self.plane.port}}
                                }
                            }
                        ]
                    }
                ],
            },
        }
        source = {"ads": {}, "resource_api_version": "V3"}
        services = [{"envoy_grpc": {"cluster_name": "ads"}}]
        ads = {"api_type": "GRPC", "transport_api_version": "V3", "grpc_services": services}
        bootstrap = {
            "node": {"id": name, "cluster": name},
            "admin": {"address": {"pipe": {"path": str(self.folder / f"{name}.sock")}}},
            "dynamic_resources": {"ads_config": ads, "cds_config": source, "lds_config": source},
            "static_resources": {"clusters": [cluster]},
            "layered_runtime": {
                "layers": [{"name": "base", "static_layer": {"re2.max_program_size.error_level": 1 << 20}}]
            },
        }
        enable_internal_listeners(bootstrap, None)
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps(bootstrap))
        words = [
            binary,
            "-c",
            str(file),
            "-l",
            "warn",
            "--concurrency",
            "1",
            "--disable-hot-restart",
            "--drain-time-s",
            "1",
        ]
        with (self.folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(words, stdout=log, stderr=log, start_new_session=True)

    def stats(self, name: str, pattern: str) -> str:
        """The counters of an Envoy that match an expression and are not 0."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(DEADLINE)
            connection.connect(str(self.folder / f"{name}.sock"))
            connection.sendall(f"GET /stats?usedonly&filter={quote(pattern)} HTTP/1.1\r\nHost: admin\r\n\r\n".encode())
            response = http.client.HTTPResponse(connection)
            response.begin()
            return response.read().decode()

    def stop(self) -> None:
        """End everything."""
        for process in self.processes.values():
            process.kill()
            process.wait()
        for app in self.apps.values():
            app.stop()
        self.plane.stop()

    def logs(self) -> str:
        """The Envoys' error logs, and the resources they rejected."""
        found = [f"{file.name}: {file.read_text()[-3000:]}" for file in sorted(self.folder.glob("*.log"))]
        return "\n".join([*self.plane.refused, *found])

    async def until(self, what: Callable[[], Any], wanted: Callable[[Any], bool]) -> Any:
        """Repeat something until its outcome is as wanted."""
        outcomes: list[Any] = []

        def is_wanted() -> bool:
            outcomes.append(what())
            return wanted(outcomes[-1])

        await asyncio.to_thread(until, is_wanted, DEADLINE, logs=lambda: f"{outcomes[-1]}\n{self.logs()}", ignore=())
        return outcomes[-1]
