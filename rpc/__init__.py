"""Calls between agents and servers: yamux streams and msgpack net/rpc on one port.

    yamux      the multiplexing protocol, sans-IO
    session    a yamux connection on asyncio, as streams to read and write
    messages   calls on a stream: header and body values
    listener   the server's port: the first byte of a connection selects the protocol
    pool       connections to servers, and calls over them
    frames     typed messages with their lengths, for the next two
    pipeline   frequent writes, many at once on one stream
    views      the stream on which a server sends a client agent the changes of its views
    router     the choice of a server for a client, and retries

`server/` and `agent/` use it; it depends on the model and on no higher layer.
"""
