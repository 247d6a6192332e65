"""Workload policies: which proxies an entry selects, what its conditions mean, and what it decides."""
