"""The query path: where a call is handled, its consistency, blocking, permissions, filters, and the reply cache.

Endpoints register their functions in `registry`, and use their server through `context`. Every call enters at
`dispatch`. For a read, `routing` decides where it is answered, and `reader` or `follower_reads` answers it from
`state_cache`. HTTP's fast path and DNS skip the call, and use `reader` through the protocols of `rpc.replies`.
"""
