"""Validates and normalizes configuration entries. Pure.

`validation` checks one entry, using the module of its kind; `graph` checks that all entries fit together.
"""
