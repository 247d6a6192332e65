"""/v1/catalog, /v1/health, /v1/status, /v1/query and /v1/event."""
