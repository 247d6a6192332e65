"""Behaviour that lictor shares with Consul. With `CONSUL=path`, each test also runs against that program."""
