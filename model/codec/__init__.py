"""Encodes structs as msgpack (`wire`) and as Protocol Buffers."""
