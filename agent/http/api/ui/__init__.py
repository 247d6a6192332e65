"""/v1/internal/ui: the routes of the web UI."""
