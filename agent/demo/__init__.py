"""`lictor demo`: a complete cluster on this machine. Only the command line calls it."""
