"""An agent's proxy snapshots, on real endpoints."""

import asyncio
from collections.abc import Callable
from typing import Any

from agent.proxies.snapshots import ClusterSettings, ProxySnapshots
from agent.security.leaf_certificates import LeafCertificates
from mesh.services.central_defaults import EffectiveProxy
from model.codec.wire import Wire
from model.go.time import GoTime
from model.scoped_ids import ScopedID, service_key
from model.structs.catalog import NodeService
from model.structs.connect import CARoot, IndexedCARoots, IssuedCert
from server.query.dispatch import dispatch
from tests.mesh.snapshot.world import TRUST, World


class Agent(World):
    """The servers' side and an agent's registrations."""

    def __init__(self) -> None:
        super().__init__()
        self.services: dict[ScopedID, NodeService] = {}
        self.on_change: list[Callable[[ScopedID], None]] = []
        self.awaiting_defaults: set[ScopedID] = set()
        self.calls: list[str] = []
        self.broken: dict[str, Exception] = {}
        self.server.limits = self.server.limits._replace(hold_timeout=0.01)
        self.snapshots = ProxySnapshots(
            self, self, LeafCertificates(self, "dc1"), ClusterSettings("dc1", "10.0.0.9", True), self.list_members
        )

    async def list_members(self):
        return []

    def find_effective(self, proxy_id):
        return None if proxy_id in self.awaiting_defaults else EffectiveProxy(self.services[proxy_id])

    def service_token(self, service_id: ScopedID) -> str:
        return ""

    async def put(self, name: str, address: str, **proxy: Any) -> None:
        service = await self.sidecar(name, address, **proxy)
        self.services[service_key(service)] = service
        for callback in self.on_change:
            callback(service_key(service))

    def deregister(self, proxy_id):
        del self.services[ScopedID(proxy_id)]
        self.on_change[0](ScopedID(proxy_id))

    async def call(self, method: str, args: Wire) -> Any:
        self.calls.append(method)
        if method in self.broken:
            raise self.broken[method]
        if method == "ConnectCA.Roots":
            if args.min_query_index:  # type: ignore[attr-defined]
                await asyncio.Event().wait()
            roots = [CARoot(id="r", active=True, root_cert="root")]
            return IndexedCARoots(index=7, active_root_id="r", roots=roots, trust_domain=TRUST)
        if method == "ConnectCA.Sign":
            end = GoTime.from_unix_nanoseconds(10**19)
            return IssuedCert(cert_pem="certificate", valid_before=end, modify_index=8)
        return await dispatch(self.server, method, args)
