"""Applies `EnvoyExtensions` to the resources of a proxy; `apply` is the entry point."""
