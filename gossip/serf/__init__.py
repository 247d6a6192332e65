"""Serf's layer above memberlist: join and leave intents, user events, queries, and the snapshot file."""
