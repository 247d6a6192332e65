"""`lictor namespace`."""
