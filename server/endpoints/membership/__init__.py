"""The streams of agents without gossip, and the calls about members outside the default gossip pool."""
