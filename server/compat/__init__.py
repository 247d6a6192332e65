"""Code that exists only for earlier releases, or for a leader that is Consul."""
