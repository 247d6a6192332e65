"""Denials hold, and allowed calls go on, while proxies cannot be updated."""
