"""A careless operator performs the procedures of the manual in random order."""
