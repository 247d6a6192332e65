"""The ACL service, and the credentials of new client agents (AutoConfig, AutoEncrypt)."""
