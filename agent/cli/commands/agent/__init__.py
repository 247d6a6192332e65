"""Commands that start, inspect and manage a single agent and its membership."""
