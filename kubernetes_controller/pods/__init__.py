"""Pods in the mesh: annotations, proxy injection, identities and logins."""
