"""Configures gRPC programs without a proxy; loaded when the first one connects. See `mesh.proxyless`."""
