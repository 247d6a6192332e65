"""SPIFFE's Workload API: local programs get their services' identities from a socket. Imported only if it is on."""
