"""Tokens: resolves a secret to its permissions."""
