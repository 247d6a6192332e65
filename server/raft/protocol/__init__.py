"""The Raft protocol, sans-IO: no socket, disk, clock or randomness. `core.Raft` is the state machine."""
