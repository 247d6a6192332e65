"""/v1/kv, /v1/txn and /v1/session."""
