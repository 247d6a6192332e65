"""What a proxy may call besides the services of the catalog, and which of those it is configured for."""
