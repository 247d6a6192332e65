"""`migrate check`: what changes when a cluster moves from Consul, or back to it."""
