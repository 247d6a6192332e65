"""Autopilot: assesses the servers' health, and decides which may vote and which to remove."""
