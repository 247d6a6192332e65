"""Applies workload policies to the listeners of a snapshot."""
