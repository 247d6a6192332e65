"""Envoy's bootstrap configuration, which `lictor connect envoy` writes."""
