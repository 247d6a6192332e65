"""The gauges of the state's size."""

from agent.server_gauges import MAX_NAMESPACE_LABELS, update_state_gauges
from model.commands import CommandType, encode_command
from model.metrics import Metrics
from model.structs.kv import DirEntry, KVSRequest
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command


async def put_keys(server: FakeServer, namespace: str, count: int) -> None:
    for number in range(count):
        request = KVSRequest(op="set", dir_ent=DirEntry(key=str(number), namespace=namespace))
        await server.raft.propose(encode_command(CommandType.KVS, request))


def read_key_gauges(server: FakeServer) -> list[tuple[dict[str, str], object]]:
    metrics = Metrics()
    update_state_gauges(server.store, "dc1", metrics)
    return [(dict(row.labels), row.value) for row in metrics.poll_gauges() if row.name == "state.kv_entries"]


async def test_gauges_get_namespace_labels_only_once_there_are_namespaces() -> None:
    server = FakeServer()
    await put_keys(server, "", 1)
    assert read_key_gauges(server) == [({"datacenter": "dc1"}, 1)]
    await server.raft.propose(create_command("shop"))
    await put_keys(server, "shop", 2)
    assert read_key_gauges(server) == [
        ({"datacenter": "dc1", "namespace": name, "partition": "default"}, count)
        for name, count in (("default", 1), ("shop", 2))
    ]


async def test_small_namespaces_share_a_series_and_the_total_stays_correct() -> None:
    server, count = FakeServer(), MAX_NAMESPACE_LABELS + 20
    for number in range(count):
        await server.raft.propose(create_command(f"team-{number}"))
        await put_keys(server, f"team-{number}", 1)
    await put_keys(server, "team-99", 5)
    gauges = {labels["namespace"]: value for labels, value in read_key_gauges(server)}
    assert len(gauges) == MAX_NAMESPACE_LABELS + 2
    assert (gauges["default"], gauges["team-99"], gauges["*"]) == (0, 5, 20)
