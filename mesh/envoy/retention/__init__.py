"""Keeps the connections that are still allowed when a listener changes, and ends the others.

Envoy closes the connections of a filter chain that changes or disappears, after one drain time for the whole process.
So a chain is never changed: it is named by its content, and a matcher leads new connections to the current one. The
earlier one is *retired*: it stays in the listener, unreachable. It is removed when it may have a connection that is no
longer allowed, or has none. See `docs/decisions/open-connections.md`.
"""
