"""Requests to cloud providers, and this machine's credentials, found as the providers' own tools find them."""
