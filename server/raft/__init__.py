"""Consensus: Raft as a sans-IO core, its write-ahead log, snapshots, transport and the asyncio driver.

    protocol/                             the protocol; no socket, disk, clock or randomness
    storage/                              the durable state: the log and snapshots
    engine, snapshot_exchange, transport  runs the protocol with its disk and its peers
    link, engine_host, process, peer_port the engine's process, and its messages with the server
    driver, applier, pending_proposals    `RaftNode`: a server's side, with the state machine
    proposal_batcher                      sends proposals to the engine in rounds under load
    hashicorp/                            following a Consul leader, which speaks another protocol

Only `server/` (and tests and benchmarks) may call it, and nearly always through `server.raft.driver.RaftNode`.
Commands are opaque to this package: it replicates bytes and calls a `StateMachine`.

The parts of the core have few tests of their own: seeded simulations check how they work together, and
`tests/system/server/test_raft_mutants.py` shows that a broken rule in any of them is noticed.
"""
