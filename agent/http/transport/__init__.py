"""Connections of the HTTP server: listeners, limits, the fast path, and the hand-over to aiohttp."""
