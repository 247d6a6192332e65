"""The HTTP API: one route table, one module of handlers for each family. See `routing` for how a handler looks.

Handlers have no test modules of their own: they are tested through the API, by the recorded conversations in
`tests/system/conformance` and by `tests/agent/http`, where each file covers one concern across all routes.
"""
