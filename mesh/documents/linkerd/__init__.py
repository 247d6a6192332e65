"""Linkerd's documents."""
