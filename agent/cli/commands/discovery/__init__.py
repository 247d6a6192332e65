"""Commands for discovery: `catalog …`, `services …`, `event`, `exec`, `maint`, `rtt` and `watch`."""
