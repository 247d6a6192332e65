"""Access control: the rule language, and rule evaluation. Pure; tokens are handled in `server/acl/`."""
