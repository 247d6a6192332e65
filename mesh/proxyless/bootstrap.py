"""The messages between a program's command and the agent, and gRPC's bootstrap file. Needs no protobuf."""

import hashlib
from collections.abc import Iterable
from typing import Any

import msgspec

from mesh.envoy.resource import CLUSTER, ENDPOINTS, LISTENER, ROUTES
from model.namespaces import Stored

SERVER_PREFIX = "grpc/server?xds.resource.listening_address="
"""What precedes the address in the name of a server's listener."""
PEERS = "peers"
"""The key in the node's metadata for the peers whose roots the bootstrap file names, between commas."""
BOOTSTRAP_FILE, SOCKET_FILE, CURRENT = "bootstrap.json", "xds.sock", "current"
CERTIFICATE_FILE, KEY_FILE = "certificate.pem", "key.pem"
EXPERIMENTS = "GRPC_EXPERIMENTS"
RESOURCE_TYPES = (LISTENER, ROUTES, CLUSTER, ENDPOINTS)
MAX_REQUEST_BYTES = 512 << 10
MAX_STREAMS = 512
"""Per program. Each process has one for its servers, and one for each target."""
READING_TIME = 1.5
"""Seconds in which a running library reads new files; it looks for them every second."""
WRITTEN_ROOTS = "lictor/written-roots"
"""The type of a request that a command adds. Its version is `ProgramCredentials.revocations` of the program's files."""


class Subject(msgspec.Struct, frozen=True, omit_defaults=True):
    """The instance that a program is: one of the agent, or that of a `pod` (its UID) on a `node` of the catalog."""

    id: str
    namespace: Stored = ""
    node: str = ""
    pod: str = ""


class ProgramCredentials(msgspec.Struct, frozen=True):
    """A certificate chain, its key as PKCS#8, and the roots by peer, "" for this cluster; all are PEM."""

    certificate: str
    private_key: str
    roots: dict[str, str]
    problems: tuple[str, ...] = ()
    """Those of the program's servers and targets, for its command to show."""
    revocations: int = 0
    """`TrustBundle.revocations` of this cluster's roots."""

    def __repr__(self) -> str:
        return "ProgramCredentials()"


def provider_name(peer: str) -> str:
    """Return the certificate provider with our identity, and with the roots of a peer or our own."""
    return f"peer-{hashlib.sha256(peer.encode()).hexdigest()[:16]}" if peer else "default"


def roots_file(peer: str) -> str:
    """Each peer has its own, so that no CA vouches for the services of another."""
    return f"{provider_name(peer)}.pem" if peer else "roots.pem"


def program_environment(directory: str, experiments: str | None = None) -> dict[str, str]:
    """Return the variables that a program needs; `experiments` is its own value of `EXPERIMENTS`."""
    return {
        "GRPC_XDS_BOOTSTRAP": f"{directory}/{BOOTSTRAP_FILE}",
        "GRPC_EXPERIMENTAL_XDS_SNI": "true",  # Mesh gateways, and Pods with several Services, need the server name.
        "GRPC_XDS_EXPERIMENTAL_RBAC": "true",  # Node's servers otherwise reject their listeners.
        # With it, the servers of grpcio 1.84 and 1.85 crash when a method responds with an error.
        EXPERIMENTS: "-xds_server_filter_chain_per_route" if experiments is None else experiments,
    }


def compose_grpc_bootstrap(directory: str, subject: Subject, peers: Iterable[str]) -> dict[str, Any]:
    """Return the bootstrap file for an absolute directory."""
    files, peers = f"{directory}/{CURRENT}", sorted(filter(None, peers))
    own = {"certificate_file": f"{files}/{CERTIFICATE_FILE}", "private_key_file": f"{files}/{KEY_FILE}"}
    server = {
        "server_uri": f"unix://{directory}/{SOCKET_FILE}",
        "channel_creds": [{"type": "insecure"}],
        "server_features": ["xds_v3", "ignore_resource_deletion"],  # Agents close a server by its rules.
    }
    return {
        "xds_servers": [server],
        "node": {"id": subject.id, "locality": {}, "metadata": {PEERS: ",".join(peers)}},  # Node needs a locality.
        "certificate_providers": {
            provider_name(peer): {
                "plugin_name": "file_watcher",
                "config": {**own, "ca_certificate_file": f"{files}/{roots_file(peer)}", "refresh_interval": "1s"},
            }
            for peer in ("", *peers)
        },
        "server_listener_resource_name_template": f"{SERVER_PREFIX}%s",
    }
