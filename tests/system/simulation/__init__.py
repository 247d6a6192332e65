"""Whole agents in virtual time, from a seed: see `story`."""
