"""Certificates of the mesh and of agents; the identities in them are in `mesh.naming`."""
