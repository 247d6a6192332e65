"""Builds small meshes on loopback, as scenarios describe them, and compares what callers see with what was recorded."""
