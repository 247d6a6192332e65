"""Decides the next step for a PeeringAcceptor or PeeringDialer. Pure.

A token can be used once, and a new one invalidates the last. So no step is taken without a reason that the document,
its Secret or the peering shows: a restarted controller changes nothing.
"""

import base64
import enum
import hashlib
import re
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.client.objects import Metadata, Resource
from kubernetes_controller.documents.definitions import ACCEPTOR
from kubernetes_controller.documents.watches import MIGRATE, may_take_over, was_refused
from model.structs.peering import ACTIVE, DELETING, ESTABLISHING, PENDING, TERMINATED

VERSION = f"{PREFIX}peering-version"
"""An annotation of documents: a higher number requests a new token."""
TOKEN_LABEL = f"{PREFIX}peering-token"
"""The label of Secrets with tokens, whose changes are noticed at once."""
WRITTEN_FOR = "lictor.io/peering"
"""An annotation of the Secrets that we write: KUBERNETES/PEER. A copy in another cluster is not that cluster's."""
OWNER = "lictor-kubernetes"
"""Metadata of the peerings that documents have created: KUBERNETES/NAMESPACE."""
_PEER_NAME = "[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_SECRET_FIELDS = {"name": "[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?", "key": "[-._a-zA-Z0-9]{1,253}"}


class PeeringError(Exception):
    """A document cannot take effect in the current state; the message says why."""


class TokenSecret(msgspec.Struct, frozen=True):
    """The fields of a Secret that are read."""

    metadata: Metadata
    data: dict[str, bytes] = {}


class Peering(msgspec.Struct, frozen=True, rename={"id": "ID", "peer_id": "PeerID", "state": "State", "meta": "Meta"}):
    """The fields of a peering that are read. It has a `peer_id` if this cluster is the dialer."""

    id: str
    state: str
    peer_id: str = ""
    meta: dict[str, str] = {}


class PeeringSpec(NamedTuple):
    """The peering that a document requests."""

    document: Resource
    secret: str
    key: str
    version: int | None

    @property
    def accepts(self) -> bool:
        """Whether this cluster generates the token."""
        return self.document.kind == ACCEPTOR

    def token_in(self, secret: TokenSecret | None) -> str:
        """Return the token in the document's Secret; "" if there is none."""
        return secret.data.get(self.key, b"").decode(errors="replace").strip() if secret is not None else ""


class Step(enum.Enum):
    """The next action to take."""

    NOTHING = enum.auto()
    GENERATE = enum.auto()
    ESTABLISH = enum.auto()
    DELETE = enum.auto()
    """The peering belongs to an earlier document with this name."""


def parse_request(document: Resource) -> PeeringSpec:
    """Parse a document. Raises PeeringError."""
    if not re.fullmatch(_PEER_NAME, document.metadata.name):
        raise PeeringError("metadata.name is the peer's name, and must be at most 63 characters of a-z, 0-9 and '-'")
    peer = document.spec.get("peer")
    secret = peer.get("secret") if isinstance(peer, dict) else None
    if not isinstance(secret, dict):
        raise PeeringError("spec.peer.secret is required")
    for field, pattern in _SECRET_FIELDS.items():
        if not isinstance(secret.get(field), str) or not re.fullmatch(pattern, secret[field]):
            raise PeeringError(f"spec.peer.secret.{field} must be the {field} of a Secret")
    if secret.get("backend") != "kubernetes":
        raise PeeringError('spec.peer.secret.backend must be "kubernetes"')
    version = document.metadata.annotations.get(VERSION)
    if version is not None and not re.fullmatch("[0-9]{1,15}", version):
        raise PeeringError(f"the annotation {VERSION} must be a number, not {version[:64]!r}")
    return PeeringSpec(document, secret["name"], secret["key"], None if version is None else int(version))


def next_step(
    request: PeeringSpec, secret: TokenSecret | None, peering: Peering | None, kubernetes: str, through_gateways: bool
) -> Step:
    """Return the next step. `through_gateways`: whether a new token would name mesh gateways. Raises PeeringError."""
    peer_id = _peer_id(request.token_in(secret))
    if request.accepts:
        _check_writable(request, secret, kubernetes)
    elif secret is None:
        raise PeeringError(f"there is no Secret {request.secret!r} in this namespace")
    elif not peer_id:
        raise PeeringError(f"the Secret {request.secret!r} has no peering token under the key {request.key!r}")
    if peering is None:
        return Step.GENERATE if request.accepts else Step.ESTABLISH
    if peering.state == DELETING:
        raise PeeringError("an earlier peering of this name is still being deleted")
    has_token = bool(peer_id) and peer_id == (peering.id if request.accepts else peering.peer_id)
    if was_created_in(peering, kubernetes):
        if peering.meta[OWNER] != owner(request, kubernetes) or request.accepts == bool(peering.peer_id):
            return Step.DELETE
    elif not has_token and not may_take_over(request.document):
        raise PeeringError(
            f'someone else has created a peering of this name; to take it over, annotate {MIGRATE}: "true"'
        )
    status = request.document.status
    if request.accepts:
        # The Mesh document may be applied later, so an unused token is regenerated when the `mesh` entry changes.
        is_misled = peering.state == PENDING and status.get("throughMeshGateways", through_gateways) != through_gateways
        is_renewed = "secret" in status and _latest_version(request) != status.get("latestPeeringVersion")
        return Step.GENERATE if not has_token or is_misled or is_renewed else Step.NOTHING
    if "tokenDigest" not in status:  # The document was restored, or consul-k8s has used its token.
        return Step.NOTHING if has_token and peering.state in (ACTIVE, ESTABLISHING) else Step.ESTABLISH
    if status["tokenDigest"] != _digest(request.token_in(secret)):
        return Step.ESTABLISH
    if peering.state == TERMINATED:
        raise PeeringError("the peer has ended the peering; put a new token into the Secret")
    return Step.NOTHING


def check_mesh_applied(documents: Iterable[Resource], through_gateways: bool) -> None:
    """Raise PeeringError while a Mesh document is about to change the addresses in tokens: copies would be useless."""
    for document in documents:
        peering = document.spec.get("peering")
        is_wanted = isinstance(peering, dict) and peering.get("peerThroughMeshGateways") is True
        if is_wanted != through_gateways and not was_refused(document) and not document.metadata.deletion_timestamp:
            raise PeeringError(f"waiting for the Mesh {'/'.join(document.metadata.key)} to take effect")


def _check_writable(request: PeeringSpec, secret: TokenSecret | None, kubernetes: str) -> None:
    """Raise PeeringError for a Secret that has another use: it would be overwritten, and deleted with the document."""
    if secret is None:
        return
    ours = written_for(kubernetes, request.document.metadata.name)
    is_for_tokens = not secret.data or secret.metadata.labels.get(TOKEN_LABEL) == "true"
    if secret.metadata.annotations.get(WRITTEN_FOR, ours if is_for_tokens else "") != ours:
        raise PeeringError(f"the Secret {request.secret!r} already exists and is used for something else")


def owner(request: PeeringSpec, kubernetes: str) -> str:
    """Return the metadata OWNER of a document's peering."""
    return f"{kubernetes}/{request.document.metadata.namespace}"


def was_created_in(peering: Peering, kubernetes: str) -> bool:
    """Return whether a peering was created by a document in this Kubernetes cluster."""
    return peering.meta.get(OWNER, "").startswith(f"{kubernetes}/")


def written_for(kubernetes: str, peer: str) -> str:
    """Return the annotation WRITTEN_FOR of the Secret for a peer."""
    return f"{kubernetes}/{peer}"


def compose_secret(request: PeeringSpec, token: str, kubernetes: str) -> dict[str, Any]:
    """Return an acceptor's Secret. It has no owner reference, or a copy in the peer's cluster would be deleted."""
    namespace, peer = request.document.metadata.key
    metadata = {
        "name": request.secret,
        "namespace": namespace,
        "labels": {TOKEN_LABEL: "true"},
        "annotations": {WRITTEN_FOR: written_for(kubernetes, peer)},
    }
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {request.key: token.encode()}}


def compose_status(request: PeeringSpec, secret: TokenSecret | None, through_gateways: bool) -> dict[str, Any]:
    """Return the fields of the status of a document that is in force, with the Secret that a dialer has used."""
    reference = {"name": request.secret, "key": request.key, "backend": "kubernetes"}
    status: dict[str, Any] = {"secret": reference, "latestPeeringVersion": _latest_version(request)}
    if request.accepts or secret is None:
        return {**status, "throughMeshGateways": through_gateways}
    reference["resourceVersion"] = secret.metadata.resource_version
    return {**status, "tokenDigest": _digest(request.token_in(secret))}


def _latest_version(request: PeeringSpec) -> int | None:
    versions = request.version, request.document.status.get("latestPeeringVersion")
    return max((version for version in versions if isinstance(version, int)), default=None)


def _digest(token: str) -> str:
    return hashlib.sha256(token.encode()).hexdigest()[:16]


class _Token(msgspec.Struct, rename={"peer_id": "PeerID"}):
    peer_id: str


def _peer_id(token: str) -> str:
    """Return the peering ID in a token, or "" if it is not a token, so that no other secret is sent to the servers."""
    try:
        return msgspec.json.decode(base64.b64decode(token), type=_Token).peer_id
    except (ValueError, msgspec.DecodeError, RecursionError):
        return ""
