"""The configuration of a single server, and writes to it."""

from pathlib import Path

from model.structs.kv import DirEntry, KVSRequest
from server.server_config import ServerConfig


def config(number: int, folder: Path | None) -> ServerConfig:
    address = f"127.0.0.{20 + number}"
    return ServerConfig(
        node_name=f"s{number}",
        node_id=f"{number}0000000-0000-0000-0000-000000000000",
        bind=address,
        advertise=address,
        rpc_port=0,
        gossip_port=0,
        data_dir=folder / f"s{number}" if folder else None,
        bootstrap_expect=3,
        fast=True,
    )


def put(key: str, value: bytes) -> KVSRequest:
    return KVSRequest(op="set", dir_ent=DirEntry(key=key, value=value))
