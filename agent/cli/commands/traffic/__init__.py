"""The commands about observed calls: `stat`, the suggestions, and the dry runs of intentions and policies."""
