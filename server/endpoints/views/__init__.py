"""The server's half of views: reads that are sent once, and then as their changes. `docs/decisions/views.md` says why.

subjects      which reads have views, and how each finds its changed rows
sources       the rows of a subject, kept up to date once for all agents and tokens
subscriber    the views of one agent, and the rights of its tokens
streams       the stream to one of lictor's agents; `server.endpoints.grpc.subscribe` has that to Consul's
"""
