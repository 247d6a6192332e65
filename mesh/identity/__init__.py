"""Identities in the mesh and among agents: SPIFFE IDs and certificates."""
