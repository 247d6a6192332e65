"""The RPC services over the replicated state, in one package for each feature.

A read is a plain function of the state; the query path (`server.query`) adds forwarding, consistency, blocking and
metadata. A write validates its arguments and then proposes a command. `loader` lists the modules.
"""
