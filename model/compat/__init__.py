"""What earlier releases, and Consul, can store and read. `server.compat` lists all such code."""
