"""Watches the custom resources of the mesh, and submits them to the servers as documents."""
