"""Whole meshes: real servers and agents, an Envoy beside each service, and callers who count what fails."""
