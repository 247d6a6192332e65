"""Versions: lictor's own, and that of the compatible Consul."""

import hashlib
from pathlib import Path

VERSION = "0.9.0"
CONSUL_VERSION = "1.16.4"
PACKAGES = (
    "agent",
    "connect_proxy",
    "eventloop",
    "gossip",
    "http_client",
    "kubernetes_controller",
    "kv",
    "mesh",
    "model",
    "rpc",
    "server",
    "ui",
)
"""The top-level packages of lictor."""


def compute_revision() -> str:
    """Return eight hexadecimal digits that identify the running code, independent of its installation.

    Reads all sources, which takes about 20 ms.
    """
    root = Path(__file__).parents[2]
    digest = hashlib.sha256()
    for path in sorted(path for name in PACKAGES for path in (root / name).rglob("*.py")):
        digest.update(f"{path.relative_to(root).as_posix()}\0".encode())
        digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:8]
