"""Snapshot files, as the commands and the snapshot agent read and write them."""
