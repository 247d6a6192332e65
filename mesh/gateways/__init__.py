"""Binds gateways to routes, hosts and services. Pure."""
