"""Structs as Protocol Buffers messages."""
