"""Commands for operators of servers: `operator …`, `snapshot …`, `limit` and `top`."""
