"""Loads aiohttp at the first request that is not plain: it takes 10 MB, and many agents never get such a request."""

from agent.http.transport.fast_path import Connections, FallbackServer
from eventloop.imports import import_in_thread


async def create_fallback(connections: Connections) -> FallbackServer:
    """Return aiohttp's server for these connections. Raises ImportError, OSError."""
    await import_in_thread("agent.http.transport.fallback")
    from agent.http.transport.fallback import Fallback

    return connections.fallback or Fallback(connections)  # Several of them may have waited for the import.
