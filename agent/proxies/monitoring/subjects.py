"""What an agent has to remember about a proxy to work out its rules, even once its registration or token is gone.

A Pod's Envoy may turn to a server that has never seen it. So it carries this in a signed *ticket*, in the version of
its CAs, which it presents whenever it reconnects.
"""

import base64
import hashlib
import json
import zlib
from enum import StrEnum

import msgspec

from mesh.envoy.bootstrap.config import DEFAULT_ADMIN, Address
from mesh.pod_proxies import Network
from mesh.signatures import Signer, sign
from mesh.snapshot.draft import PodServices
from model.codec.wire import Wire, WireError, pack, unpack
from model.scoped_ids import service_key
from model.structs.catalog import NodeService

MAX_TICKET = 64 << 10
_SEPARATOR = "."


class Subject(Wire, frozen=True):
    """The last known registration of a proxy, or of a gRPC program. `node` is "" for one of this agent.

    `further` are a Pod's other registrations. If it `takes_defaults`, the central ones apply to it.
    """

    service: NodeService = NodeService()
    node: str = ""
    node_address: str = ""
    is_pod: bool = False
    further: list[NodeService] | None = None
    takes_defaults: bool = False

    @property
    def pod(self) -> PodServices | None:
        """The registrations of a Pod's sidecar."""
        return PodServices(service_key(self.service), self.service, tuple(self.further or ())) if self.is_pod else None


class PlaneKind(StrEnum):
    """The program that enforces a proxy's rules."""

    ENVOY = "envoy"
    BUILT_IN = "built-in"
    GRPC = "grpc"


class DataPlane(msgspec.Struct, frozen=True):
    """The kind of a data plane; for an Envoy also what its listeners depend on, as `Translator` takes it."""

    kind: PlaneKind
    envoy_version: str = ""
    is_shared: bool = False
    admin: Address = DEFAULT_ADMIN
    counts_traffic: bool = False
    network: Network | None = None


def identify_client(token: str, *names: str) -> str:
    """Return what recognizes a data plane by its token and by what it calls itself, without containing the token."""
    return hashlib.sha256(json.dumps((token, names)).encode()).hexdigest()[:32]


def issue_ticket(subject: Subject, client: str, key: bytes | None) -> str:
    """Return what follows the version of a client's CAs; "" without a key, or if it would be too large."""
    content = base64.b64encode(zlib.compress(pack(subject))).decode()
    if key is None or len(content) > MAX_TICKET:
        return ""
    return _SEPARATOR.join(("", sign(key, client + content), content))


def read_ticket(version: str, client: str, signer: Signer) -> Subject | None:
    """Return the subject in the version of some CAs, if it was issued to this client."""
    _, _, ticket = version.partition(_SEPARATOR)
    signature, _, content = ticket.partition(_SEPARATOR)
    if not content or len(content) > MAX_TICKET or not signer.is_genuine(client + content, signature):
        return None
    try:
        return unpack(Subject, zlib.decompress(base64.b64decode(content)))
    except (ValueError, zlib.error, WireError):
        return None
