"""Raft's durable state: the write-ahead log, snapshots, and the identity of a data directory."""
