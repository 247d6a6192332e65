"""A client agent without gossip, which keeps one connection to one server; see docs/decisions/attachments.md."""
