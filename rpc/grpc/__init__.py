"""gRPC for streams that are open for weeks, with thousands of them on the server side.

    status       the codes, and the error that ends a call
    frames       the HTTP/2 frames that a gRPC server needs
    connection   one HTTP/2 connection and its calls, sans-IO
    keepalive    when a silent client is pinged and dropped, sans-IO
    server       both on asyncio, with the handlers of methods
    unary        methods of one request and one response, declared by their messages
    client_connection, client    one call to an external server, sans-IO and on asyncio

Messages are bytes, except in `unary`.
"""
