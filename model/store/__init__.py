"""In-memory storage: indexed tables with a journal, the keys of their rows, watches and their topics, a cache."""
