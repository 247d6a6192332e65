"""Diagnoses an agent, its host and its cluster from facts that the caller has collected. Pure.

`lictor check`, `lictor top` and the UI show the results.
"""
