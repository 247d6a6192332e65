"""What earlier releases, and Consul, can store and read."""
