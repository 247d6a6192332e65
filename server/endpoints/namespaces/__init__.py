"""Endpoints for namespaces themselves: their definitions, and enabling them."""
