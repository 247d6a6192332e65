"""The text of an invitation to a cluster, and the tokens that a host gets for one. See docs/cluster.md."""

import hashlib
import hmac
import re
import uuid
from collections.abc import Iterable
from typing import NamedTuple

from model.acl.identities import GLOBAL_MANAGEMENT_ID
from model.structs.acl import ACLNodeIdentity, ACLServiceIdentity, ACLTemplatedPolicy, ACLToken

SERVER, CLIENT = "server", "client"
MAX_TEXT = 4096
MAX_ADDRESSES = 7
NODE_NAME = re.compile(r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?")
"""The names that a node identity accepts, and that fit into a DNS label."""
NODE_NAME_RULE = "at most 63 lower-case letters, digits, - and _, beginning and ending with a letter or digit"

SECRETS_KEY = "lictor-cluster-secrets"
"""The system metadata with `ClusterSecrets` as JSON. Only archives have this row, never the state."""

BACKUP_PREFIX = "lictor-backup/"
"""How the keys of the system metadata with `BackupSettings` begin."""
ENCRYPTED_BACKUPS = "Encrypted backups on "
"""How the description of a host's token for backups begins if they are encrypted."""

_PREFIX = "LICTOR1"
_ADDRESS = r"(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+]):[0-9]{1,5}"
_TEXT = re.compile(
    rf"{_PREFIX}/({SERVER}|{CLIENT})/({_ADDRESS}(?:,{_ADDRESS})*)/([0-9a-f]{{64}})/([0-9a-f]{{8}})\.([0-9a-f]{{32}})"
)
_ACCESSORS = uuid.UUID("6f1d5c0e-52a7-4c0b-9a55-0d3f8f0c7e41")
"""The namespace of the accessor IDs below. Never change it: it is how the tokens of a host are found."""


class InvitationText(NamedTuple):
    """What a new host is given: the servers' RPC addresses, the SHA-256 of their CA, and a secret."""

    role: str
    addresses: tuple[str, ...]
    fingerprint: str
    id: str
    secret: str

    def format(self) -> str:
        return f"{_PREFIX}/{self.role}/{','.join(self.addresses)}/{self.fingerprint}/{self.id}.{self.secret}"


def parse_invitation(text: str) -> InvitationText:
    """Parse an invitation. Raises ValueError, whose message does not repeat the text."""
    text = "".join(text.split())  # A terminal or a mail program may have broken the line.
    if not text.startswith(f"{_PREFIX}/"):
        raise ValueError(f"it does not begin with {_PREFIX}/")
    match = _TEXT.fullmatch(text) if len(text) <= MAX_TEXT else None
    if match is None:
        raise ValueError("it is incomplete, or was changed")
    addresses = tuple(match[2].split(","))
    if not are_valid_addresses(addresses):
        raise ValueError(f"it must have at most {MAX_ADDRESSES} addresses, with ports from 1 to 65535")
    return InvitationText(match[1], addresses, match[3], match[4], match[5])


def are_valid_addresses(addresses: tuple[str, ...]) -> bool:
    """Return whether an invitation can have these, each as `host:port`."""
    return len(addresses) <= MAX_ADDRESSES and all(
        re.fullmatch(_ADDRESS, item) and 0 < int(item.rpartition(":")[2]) < 65536 for item in addresses
    )


def fingerprint(der: bytes) -> str:
    """Return the fingerprint of a certificate."""
    return hashlib.sha256(der).hexdigest()


def prove_secret(secret: bytes, agent_secret: str) -> str:
    """Return the proof that the host with an agent's token also has another secret."""
    return hmac.new(secret, agent_secret.encode(errors="replace"), hashlib.sha256).hexdigest()


def agent_accessor(node: str) -> str:
    """Return the accessor ID of the token of a host's agent."""
    return str(uuid.uuid5(_ACCESSORS, f"agent/{node}"))


def user_accessor(node: str) -> str:
    """Return the accessor ID of the token for the commands on a host."""
    return str(uuid.uuid5(_ACCESSORS, f"user/{node}"))


def replication_accessor(node: str) -> str:
    """Return the accessor ID of the token with which a server of a secondary datacenter reads the primary one."""
    return str(uuid.uuid5(_ACCESSORS, f"replication/{node}"))


def backup_accessor(node: str) -> str:
    """Return the accessor ID of the token of a host's snapshot agent."""
    return str(uuid.uuid5(_ACCESSORS, f"backup/{node}"))


def operator_accessor(name: str) -> str:
    """Return the accessor ID of an operator's token."""
    return str(uuid.uuid5(_ACCESSORS, f"operator/{name}"))


def sidecar_accessor(node: str, service: str) -> str:
    """Return the accessor ID of the token for a service's sidecars on a host."""
    return str(uuid.uuid5(_ACCESSORS, f"sidecar/{node}/{service}"))


def group_by_host(tokens: Iterable[ACLToken]) -> dict[str, list[ACLToken]]:
    """Return the tokens of each invited host. That of its agent, which reserves its name, is the last."""
    by_accessor = {token.accessor_id: token for token in tokens}
    sidecars: dict[str, list[str]] = {}
    names = []
    for accessor, token in by_accessor.items():
        names += [item.node_name for item in token.node_identities or () if agent_accessor(item.node_name) == accessor]
        node = token.description.rpartition(" ")[2]
        if any(sidecar_accessor(node, item.service_name) == accessor for item in token.service_identities or ()):
            sidecars.setdefault(node, []).append(accessor)

    def list_tokens(node: str) -> list[ACLToken]:
        others = (user_accessor(node), replication_accessor(node), backup_accessor(node), *sidecars.get(node, ()))
        return [by_accessor[accessor] for accessor in (*others, agent_accessor(node)) if accessor in by_accessor]

    return {node: list_tokens(node) for node in names}


def is_management(token: ACLToken) -> bool:
    """Return whether a token is linked to the policy `global-management`."""
    return any(link.id == GLOBAL_MANAGEMENT_ID for link in token.policies or ())


def agent_token(node: str, datacenter: str, secret: str) -> ACLToken:
    """Return the token with which an agent maintains its node and answers DNS queries."""
    return ACLToken(
        accessor_id=agent_accessor(node),
        secret_id=secret,
        description=f"Agent of {node}",
        node_identities=[ACLNodeIdentity(node_name=node, datacenter=datacenter)],
        templated_policies=[ACLTemplatedPolicy(template_name="builtin/dns")],
    )


def sidecar_token(node: str, service: str) -> ACLToken:
    """Return the token that has only the identity of a service, without a secret."""
    return ACLToken(
        accessor_id=sidecar_accessor(node, service),
        description=f"Sidecar of {service} on {node}",
        service_identities=[ACLServiceIdentity(service_name=service)],
    )
