"""Registered services as the mesh sees them: validation, ports, localities and central defaults. Pure."""
