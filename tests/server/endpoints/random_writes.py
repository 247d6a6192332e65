"""Hypothesis strategies for writes of all kinds, to compare cached and fresh replies after each."""

from typing import Any

from hypothesis import strategies as st

from model.codec.wire import pack_builtins, to_wire
from model.commands import CommandType
from model.errors import RpcError
from model.structs.catalog import ConnectProxyConfig, HealthCheck, NodeService, ServiceConnect
from model.structs.config_entries import ServiceConfigEntry
from model.structs.coordinate import Coordinate, CoordinateVector
from model.structs.kv import DirEntry
from model.structs.session import Session
from tests.server.endpoints.fake import FakeServer

NAMES = ("a", "a/b", "a/c", "b", "c")
NODES = ("n1", "N2", "n3")
SERVICES = ("web", "Api", "db")

name_of = st.sampled_from
WRITE = st.one_of(
    st.tuples(st.just("set"), name_of(NAMES), st.sampled_from((b"1", b"2", b"x" * 1500))),
    st.tuples(st.sampled_from(("delete", "delete-tree")), name_of(NAMES)),
    st.tuples(st.just("lock"), name_of(NAMES)),
    st.tuples(st.just("end sessions")),
    st.tuples(st.just("node"), name_of(NODES), st.sampled_from(("1", "2")), st.booleans()),
    st.tuples(st.just("service"), name_of(NODES), name_of(SERVICES), st.sampled_from(("1", "2")), st.booleans()),
    st.tuples(st.just("proxy"), name_of(NODES), name_of(SERVICES)),
    st.tuples(
        st.just("check"), name_of(NODES), st.sampled_from(("", "1", "2")), st.sampled_from(("passing", "critical"))
    ),
    st.tuples(st.just("deregister"), name_of(NODES), st.sampled_from(("", "1", "2")), st.booleans()),
    st.tuples(st.just("coordinate"), name_of(NODES), st.floats(0, 1)),
    st.tuples(st.just("defaults"), name_of(SERVICES), st.sampled_from(("tcp", "http"))),
)


def defaults_of(name: str, protocol: str) -> ServiceConfigEntry:
    return ServiceConfigEntry(name=name, protocol=protocol)


async def write(server: FakeServer, what: str, *words: Any) -> None:
    """Perform one write; the server may reject it."""
    try:
        if what in ("set", "delete", "delete-tree"):
            entry = DirEntry(key=words[0], value=words[1] if len(words) > 1 else None)
            await server.call("KVS.Apply", op=what, dir_ent=entry)
        elif what == "lock":
            session = await server.call("Session.Apply", op="create", session=Session(node="n1", checks=[]))
            await server.call("KVS.Apply", op="lock", dir_ent=DirEntry(key=words[0], session=session))
        elif what == "end sessions":
            for row in server.store.sessions.rows.rows():
                await server.call("Session.Apply", op="destroy", session=row)
        elif what == "node":
            name, rack, with_id = words
            node_id = "11111111-1111-1111-1111-111111111111" if with_id else ""
            await server.call("Catalog.Register", node=name, id=node_id, address="10.0.0.1", node_meta={"rack": rack})
        elif what == "service":
            node, name, service_id, tagged = words
            service = NodeService(service=name, id=service_id, port=80, tags=["x"] if tagged else None)
            await server.call("Catalog.Register", node=node, address="10.0.0.2", service=service)
        elif what == "proxy":
            node, name = words
            proxy = ConnectProxyConfig(destination_service_name=name)
            service = NodeService(
                kind="connect-proxy", service="p", id="p", port=1, proxy=proxy, connect=ServiceConnect()
            )
            await server.call("Catalog.Register", node=node, address="10.0.0.3", service=service)
        elif what == "check":
            node, service_id, status = words
            check = HealthCheck(node=node, check_id=f"c{service_id}", name="c", status=status, service_id=service_id)
            await server.call("Catalog.Register", node=node, address="10.0.0.4", skip_node_update=True, check=check)
        elif what == "deregister":
            node, service_id, only_check = words
            fields = {"check_id": f"c{service_id}"} if only_check else {"service_id": service_id}
            await server.call("Catalog.Deregister", node=node, **fields)
        elif what == "coordinate":
            node, x = words
            row = to_wire(Coordinate(node=node, coord=CoordinateVector(vec=[x] * 8, error=1.0, height=0.1)))
            await server.raft.propose(bytes((CommandType.COORDINATES,)) + pack_builtins([row]))
        elif what == "defaults":
            await server.call("ConfigEntry.Apply", op="upsert", entry=defaults_of(*words))
    except RpcError:
        pass
