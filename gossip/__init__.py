"""Membership by gossip: memberlist and serf as one library, wire-compatible with the Go originals.

    wire          messages, packets, streams: bytes <-> structures
    members       the rules by which claims about members are accepted
    broadcasts    the queue of messages to broadcast, with their transmit counts
    serf/         intents, Lamport clocks, user events on top of the member table
    core          all of it as one sans-IO machine: packets and time in, packets and events out
    driver        UDP, TCP and the clock, by asyncio
    consul        the tags of Consul's agents

`server/` and `agent/` use the driver; this package depends on neither.
"""
