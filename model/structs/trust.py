"""The life of trust: its export, expiry, the revocation of the mesh's earlier roots, and the deletion of peerings."""

import base64
from enum import StrEnum
from typing import Annotated

from model.codec.wire import HIDDEN, Duration, Name, Wire, pack, unpack
from model.go.time import ZERO_TIME, GoTime
from model.structs.base import Meta
from model.structs.connect import CAConfiguration, CAConsulProviderState, CARoot

DAY = 86400.0
NOTICE = 30 * DAY
"""Seconds before its end from which something is reported that an operator has to replace."""


class ExpiryKind(StrEnum):
    """What expires; a label of metrics."""

    AGENT_CERTIFICATE = "agent-certificate"
    AGENT_CA = "agent-ca"
    AGENT_TOKEN = "agent-token"
    MESH_CA = "mesh-ca"
    VAULT_TOKEN = "vault-token"
    PEER_ROOTS = "peer-roots"
    TRUST_DOMAIN_ROOTS = "trust-domain-roots"
    INLINE_CERTIFICATE = "inline-certificate"


class Expiry(Wire, frozen=True):
    """Something with a validity, in Unix times. It is reported `notice` seconds before its end.

    A file that cannot be read has a `problem` instead. lictor cannot tell whether a program renews what `is_file`, so
    `check` reports that from `NOTICE` on, and only alerts wait for `notice`.
    """

    kind: str = ""
    name: str = ""
    not_after: float = 0.0
    not_before: float = 0.0
    notice: float = NOTICE
    advice: str = ""
    problem: str = ""
    is_file: bool = False


def choose_notice(lifetime: float) -> float:
    """Return the notice for what is renewed automatically, with at least a tenth of its lifetime left."""
    return min(NOTICE, lifetime / 12)


class IndexedExpiries(Meta, frozen=True):
    """Reply of `Internal.Expiries`: the most urgent ones."""

    expiries: list[Expiry] | None = None


class RootRotationRequest(Wire, frozen=True):
    """Arguments of `ConnectCA.Rotate` and `ConnectCA.Revoke`. `wait` is how long a revocation waits for proxies."""

    datacenter: Annotated[str, HIDDEN] = ""
    revoke: bool = False
    wait: Duration | None = None
    token: Annotated[str, HIDDEN] = ""


class RevocationStatus(Wire, frozen=True):
    """Reply of `ConnectCA.RevocationStatus`, about the latest revocation.

    Its roots are removed once all proxies have new certificates, or at the `deadline`. It `is_confirmed` once all
    registered proxies of the `datacenters` have learnt that, too. `waiting_for` says who has not.
    """

    root_ids: Annotated[list[str] | None, Name("RootIDs")] = None
    deadline: GoTime = ZERO_TIME
    is_removed: bool = True
    is_confirmed: bool = True
    waiting_for: list[str] | None = None
    datacenters: list[str] | None = None


class RootProgressRequest(Wire, frozen=True):
    """Arguments of `ConnectCA.RootProgress`: the primary datacenter's active root, and those that it has removed."""

    datacenter: str = ""
    active_id: str = ""
    removed_ids: list[str] | None = None


class RootProgress(Wire, frozen=True):
    """Reply of `ConnectCA.RootProgress`: whether a datacenter has these roots, and how many of its proxies do not."""

    is_followed: bool = False
    outdated_proxies: int = 0


class IndexedPeeringDeletions(Meta, frozen=True):
    """Reply of `Peering.ListDeletions`: the deleted peerings whose peers have not been told yet."""

    names: list[str] | None = None


class TrustExport(Wire, frozen=True):
    """All that a new cluster needs to continue a mesh: its trust domain, roots, signing keys and revocations."""

    config: CAConfiguration | None = None
    roots: list[CARoot] | None = None
    signing_state: CAConsulProviderState | None = None
    metadata: dict[str, str] | None = None


class IndexedTrustExport(Meta, frozen=True):
    """Reply of `ConnectCA.ExportTrust`: `encode_trust`'s text, or "" while there is no root."""

    text: str = ""


def encode_trust(trust: TrustExport) -> str:
    """Return an export as one line."""
    return base64.b64encode(pack(trust)).decode()


def decode_trust(text: str) -> TrustExport:
    """Reverse `encode_trust`. Raises ValueError."""
    trust = unpack(TrustExport, base64.b64decode(text.strip(), validate=True))
    if trust.config is None or not trust.config.cluster_id or sum(root.active for root in trust.roots or ()) != 1:
        raise ValueError("it lacks the trust domain or the active root")
    return trust
