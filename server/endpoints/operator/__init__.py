"""The Operator and Status services, snapshots and the gossip keyring."""
