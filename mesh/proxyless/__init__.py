"""gRPC programs that are in the mesh without a proxy; see docs/decisions/grpc.md. Pure.

    bootstrap    what a program's command gets from the agent, and the bootstrap file that it writes
    compose      the snapshots of a program: one for its credentials, each server, and each target
    limitations  the settings that gRPC cannot follow
    servers      a server's snapshot as xDS resources, with `access`
    targets      a target's snapshot as xDS resources, with `routes` and `clusters`
    stream       the state-of-the-world protocol

Source: gRPC's proposals A27 to A53, A74 and A101, and trials of the libraries for C, Go, Java and Node.
"""
