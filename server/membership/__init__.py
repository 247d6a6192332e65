"""The members of a datacenter: its gossip pools, one for each network segment, and its agents without gossip."""
