"""Translates the Kubernetes Gateway API: Gateways, routes and policies."""
