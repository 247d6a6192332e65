"""Commands for Kubernetes: `kubernetes …`."""
