"""What a server offers to new client agents: a certificate (auto-encrypt), or a whole configuration (auto-config)."""

from collections.abc import Callable
from typing import NamedTuple

from model.structs.acl import ACLAuthMethod
from model.structs.auto_config import AutoConfigSettings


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
