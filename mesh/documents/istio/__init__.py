"""Translates Istio's traffic rules and security policies."""
