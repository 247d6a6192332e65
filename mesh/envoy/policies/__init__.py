"""Translates workload policies into access control."""
