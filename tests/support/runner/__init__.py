"""How `./dev test` runs pytest: with which lictor, which tests, and what it reports."""
