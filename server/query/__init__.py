"""The query path: where a call is handled, its consistency, blocking, permissions, filters, and the reply cache.

Endpoints register their functions in `context`, and `dispatch.dispatch` is the entry point of every call.
"""
