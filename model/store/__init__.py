"""In-memory storage: indexed tables with a journal and watches, sorted keys, and a bounded cache."""
