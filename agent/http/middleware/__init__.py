"""Steps around every handler: the audit log, protection against other sites, and metrics."""
