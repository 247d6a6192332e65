"""The HTTP API.

    transport/   listeners, connections, the fast path and its cache of responses
    middleware/  steps around every handler: the audit log, protection against other sites, metrics
    routing      requests, responses and the route table; it shows how to write a handler
    api/         the handlers, by feature
    server       connects these

Most handlers are tested through the API, by the recorded conversations in `tests/system/conformance`.
"""
