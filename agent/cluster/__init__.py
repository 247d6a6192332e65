"""The connection to the servers: discovery, calls, views and cached replies."""
