"""A client agent's half of views: it keeps the rows that its programs wait for, and the servers send their changes.

`docs/decisions/views.md` says why. Only `agent.cluster.client` uses this package, and HTTP its `blocks`.

blocks      rows whose JSON is known, from which responses are joined
rows        a view's rows, each encoded once, and the selections from them that reads ask for
link        the stream to one server, its subscriptions, and the reads that wait for them
reads       which reads have views, and how calls, HTTP's fast path and followed reads use them
"""
