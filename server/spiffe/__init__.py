"""The servers' part of SPIFFE: the keys of JWT-SVIDs, and the bundles of federated trust domains.

Only `rows` is imported before one of them is used.
"""
