"""The fault profiles of Raft's simulation."""

from dataclasses import replace
from typing import Any

from tests.server.raft.simulated_cluster import CALM, Cluster, Faults

STEPS = 600
MIXED = Faults()
PROFILES = {
    "mixed": MIXED,
    "members": replace(MIXED, change=0.04, transfer=0.02, crash=0.004),
    "disks": replace(MIXED, cut_at_sync=0.03, disk_error=0.006, disk_full=0.01, restart=0.1),
    "mild": replace(MIXED, crash=0.002, cut=0.004, pause=0.002, heal=0.05),
    "bounce": replace(CALM, bounce=0.15, cut=0.02, loss=0.1),
    "isolate": replace(CALM, cut=0.03, heal=0.02),
    "isolate-members": replace(CALM, cut=0.03, heal=0.03, change=0.1, delays=(1, 1, 2)),
    "slow-disks": replace(CALM, slow_disk=0.05, crash=0.02, bounce=0.04),
    "patient": replace(CALM, cut=0.02, heal=0.02, bounce=0.01, delays=(1,), flush=(0,), election_ticks=20),
}
"""What goes wrong in a schedule; some rules of the protocol only matter under one kind of trouble."""
LOST_DISKS = replace(MIXED, lost_disk=0.004, change=0.03, delays=(1, 1, 2))
"""Servers return empty under their old names. Progress needs a quorum of disks, so these are not healed."""
DAMAGE = {"lost-disks": LOST_DISKS, "rot": replace(MIXED, rot=0.3, change=0.0, restart=0.1)}
"""Faults from which some servers do not recover by themselves."""


def build(seed: int, profile: str = "", **options: Any) -> Cluster:
    """The schedule of a seed, by default with the seed's profile; every other one uses leases."""
    names = list(PROFILES)
    faults = DAMAGE.get(profile) or PROFILES[profile or names[seed % len(names)]]
    return Cluster(seed, faults, leases=bool(seed // len(names) % 2) or profile == "patient", **options)
