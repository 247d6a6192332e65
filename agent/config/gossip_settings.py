"""The settings of an agent in its gossip pools."""

import msgspec

from gossip.core import WAN
from gossip.options import PoolOptions, SegmentOptions


class GossipConfig(msgspec.Struct, frozen=True):
    """The settings of an agent in its pools. `advertise_reconnect` (a client's timeout, as a string) may be empty.

    `by_gateways`: whether servers of other datacenters are reached through mesh gateways. A secondary datacenter finds
    those of the primary one at `primary_gateways`, which it resolves every `primary_gateways_interval` seconds.
    """

    lan: PoolOptions = PoolOptions()
    wan: PoolOptions = PoolOptions(timing=WAN)
    retry_join_wan: list[str] = []
    retry_interval_wan: float = 30.0
    retry_max_wan: int = 0
    advertise_reconnect: str = ""
    by_gateways: bool = False
    primary_gateways: list[str] = []
    primary_gateways_interval: float = 30.0
    is_enabled: bool = True
    """False for a client that attaches to a server instead."""
    segment: str = ""
    segments: tuple[SegmentOptions, ...] = ()
    """A client is in one network segment, and a server in the default one and in all of these."""

    @property
    def is_encrypted(self) -> bool:
        """Whether there is a key."""
        file = self.lan.keyring_file
        return bool(self.lan.key) or (file is not None and file.exists())
