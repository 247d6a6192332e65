"""What the entries of a called service ask of the proxies that call it."""
