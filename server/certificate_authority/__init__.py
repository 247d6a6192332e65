"""The mesh's certificate authority: trusts roots, and signs certificates.

Others call `authority.CertificateAuthority`. A *provider* (`provider.Provider`) keeps the keys: `builtin` in the
replicated state, `vault/` in a Vault. A new provider is one more module, listed in `providers.py`.
"""
