"""Consensus: Raft as a sans-IO core, its write-ahead log, snapshots, transport and the asyncio driver.

Contents
    core, entries, progress, quorum, confchange, messages   the protocol; no socket, disk, clock or randomness
    log, snapshot, initial_state                            the durable state
    engine, log_writer, snapshot_exchange, transport        runs the core with its disk and its peers
    link, engine_host, process, peer_port                   the engine's host, and its messages with the server
    hashicorp                                               following a Consul leader, which speaks another protocol
    driver, applier, snapshot_scheduler, pending_proposals  `RaftNode`: a server's side, with the state machine

Only `server/` (and tests and benchmarks) may call it, and nearly always through `server.raft.driver.RaftNode`.
Commands are opaque to this package: it replicates bytes and calls a `StateMachine`.

The parts of the core have few tests of their own: seeded simulations check how they work together, and
`tests/system/server/test_raft_mutants.py` shows that a broken rule in any of them is noticed.
"""
