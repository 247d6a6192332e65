"""What a server offers to new agents: a certificate (auto-encrypt), a configuration (auto-config), or admission."""

from collections.abc import Callable
from typing import NamedTuple

from model.structs.acl import ACLAuthMethod
from model.structs.auto_config import AutoConfigSettings
from model.structs.cluster import SharedSettings


class AutoEncryptOffer(NamedTuple):
    """The data that client agents receive with a certificate: trusted roots (PEM), and whether to verify hostnames."""

    roots: tuple[str, ...] = ()
    verify_server_hostname: bool = False


class AutoConfigOffer(NamedTuple):
    """The configuration offered to client agents for a JWT: how it is verified, its required claims, and the settings.

    `roots` (PEM) sign for servers. `settings` returns the settings that are the same for all agents.
    """

    method: ACLAuthMethod
    assertions: tuple[str, ...]
    roots: tuple[str, ...]
    settings: Callable[[], AutoConfigSettings]


class JoinOffer(NamedTuple):
    """What hosts get for an invitation.

    `authority` (PEM) signs for servers, and `authorities` are all that agents trust. `read_key` reads the key of
    `authority` from the disk, and raises RpcError.
    """

    authority: str
    authorities: str
    domain: str
    read_key: Callable[[], str]
    gossip_key: Callable[[], bytes]
    read_settings: Callable[[], SharedSettings] = SharedSettings
    """Reads the disk, too."""
