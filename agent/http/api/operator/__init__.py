"""/v1/operator and /v1/snapshot."""
