"""An agent's options for a pool: addresses, timing, admission, and the keys."""

import ipaddress
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from gossip import keyring_file
from gossip.envelope import Envelope
from gossip.interface import LAN, Member, Settings, Timing
from gossip.keyring import Keyring, KeyringError
from model.go.errors import go_text

log = logging.getLogger("lictor.gossip")

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True)
class SegmentOptions:
    """A server's addresses in a network segment. With `rpc_listener`, it accepts calls at `bind`, too."""

    name: str
    bind: str
    advertise: str
    port: int
    rpc_listener: bool = False


@dataclass(frozen=True)
class PoolOptions:
    """An agent's options for one pool.

    Args:
    bind: the address to listen on; "" for the agent's.
    advertise: the address that others use; "" for the agent's.
    timing: intervals and multipliers.
    allowed: networks that members must be in; empty allows all.
    key: the key of a pool that has no keyring yet; empty for no encryption.
    keyring_file: the file for the keys; None keeps them in memory only.
    verify_incoming: reject unencrypted messages when there are keys.
    verify_outgoing: encrypt outgoing messages when there are keys.
    coordinates: compute this agent's network coordinate.
    rejoin_after_leave: rejoin the pool at startup even if this agent left it.
    """

    bind: str = ""
    advertise: str = ""
    timing: Timing = LAN
    allowed: tuple[Network, ...] = ()
    key: bytes = field(default=b"", repr=False)
    keyring_file: Path | None = None
    verify_incoming: bool = True
    verify_outgoing: bool = True
    rejoin_after_leave: bool = False
    coordinates: bool = True

    def settings(
        self,
        name: str,
        address: str,
        port: int,
        tags: dict[str, str],
        admit: Callable[[Member], str],
        find_outsider: Callable[[Member], str] = lambda member: "",
    ) -> Settings:
        """Return the settings of a member; opens the keyring. Raises KeyringError."""
        return Settings(
            name,
            self.advertise or address,
            port,
            tags,
            self.timing,
            admit,
            allowed=self.is_allowed,
            envelope=Envelope(
                self._open_keyring(), verify_incoming=self.verify_incoming, verify_outgoing=self.verify_outgoing
            ),
            save_keys=self._save_keys,
            coordinates=self.coordinates,
            find_outsider=find_outsider,
        )

    def is_allowed(self, address: str) -> bool:
        """Return whether a member may have this address."""
        if not self.allowed:
            return True
        try:
            ip_address = ipaddress.ip_address(address)
        except ValueError:
            return False
        if isinstance(ip_address, ipaddress.IPv6Address) and ip_address.ipv4_mapped is not None:
            ip_address = ip_address.ipv4_mapped
        return any(ip_address in network for network in self.allowed)

    def _open_keyring(self) -> Keyring | None:
        """Return the keys of the file if it exists, otherwise the given key, written to a new file."""
        file = self.keyring_file
        if file is not None and file.exists():
            try:
                return Keyring(keyring_file.load(file))
            except keyring_file.TruncatedFile as error:
                if not self.key:
                    raise KeyringError(f"{error}; set `encrypt` to the cluster's key to rewrite it") from None
                log.warning("%s; replacing it with the key from `encrypt`", error)
        if not self.key:
            return None
        ring = Keyring([self.key])
        if file is not None:
            try:
                keyring_file.save(file, ring.keys)
            except OSError as error:
                raise OSError(f"cannot write the keyring: {go_text(error)}") from None
        return ring

    def _save_keys(self, keys: list[bytes]) -> str:
        if self.keyring_file is None:
            return ""
        try:
            keyring_file.save(self.keyring_file, keys)
        except OSError as error:
            return f"Failed to write keyring file: {go_text(error)}"
        return ""
