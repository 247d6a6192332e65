"""The state of a large cluster, as an archive for `PUT /v1/snapshot`."""

from __future__ import annotations

import io

from model.commands import CommandType, encode_command
from model.structs.catalog import HealthCheck, NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import SourceIntention
from model.structs.kv import DirEntry, KVSRequest
from server.fsm import Fsm
from server.snapshot_archive import ArchiveMeta, write_archive


def archive(keys: int = 50_000, instances: int = 10_000, names: int = 2_000) -> bytes:
    """An archive with `keys` keys below `app/`; instances of `web` on a thousand nodes, and services of other names."""
    fsm, index = Fsm(), 10

    def apply(kind: CommandType, request: object) -> None:
        nonlocal index
        index += 1
        fsm.apply(index, 1, encode_command(kind, request))  # type: ignore[arg-type]

    for number in range(keys):
        entry = DirEntry(key=f"app/{number % 100}/k{number}", value=b"v" * 100)
        apply(CommandType.KVS, KVSRequest(op="set", dir_ent=entry))
    for number in range(instances + names):
        name = "web" if number < instances else f"service-{number}"
        node = f"node-{number % 1000}"
        service = NodeService(id=f"{name}-{number}", service=name, port=80, tags=["v1"], meta={"version": str(number)})
        check = HealthCheck(
            node=node, check_id=f"c{number}", name="alive", status="passing", service_id=service.id, service_name=name
        )
        apply(CommandType.REGISTER, RegisterRequest(node=node, address="192.0.2.1", service=service, checks=[check]))
    for number in range(200):
        sources = [SourceIntention(name=f"caller-{one}", action="allow", precedence=9) for one in range(50)]
        entry_of = ServiceIntentionsConfigEntry(kind="service-intentions", name=f"service-{number}", sources=sources)
        apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=entry_of))
    target = io.BytesIO()
    write_archive(target, ArchiveMeta(index=index, term=1, size=0), fsm.export())
    return target.getvalue()
