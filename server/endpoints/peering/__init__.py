"""Cluster peering: peers, exported services, and the port at which peers connect."""
