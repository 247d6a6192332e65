"""Vault as the provider of the mesh's certificates: its PKI secrets engines keep the keys.

Pure: `settings`, `secrets`, `login` (the requests of auth methods), `lease` (when to renew a token) and `pki`, whose
*plans* are generators that yield a `VaultRequest` and are sent its `VaultResponse`. `session.VaultSession` executes
plans over HTTP, and `provider.VaultProvider` combines them.

- Vault may be slow or down, so a new leader never waits for it, and keeps nothing in memory that its successor needs.
- lictor decides which names a leaf gets: its role in Vault ignores those of the signing request. Consul's role does
  not, so each new leader writes the role again.
- A new intermediate certificate is stored in Vault, then trusted by a command, and only then used for issuing, so that
  no leaf comes from an issuer that proxies do not trust yet.
- An empty engine may be the wrong Vault, or one that is being restored, so a missing root is not replaced unasked.
"""
