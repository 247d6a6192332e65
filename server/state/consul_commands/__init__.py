"""Applies the commands that a Consul leader wrote as Consul does, where lictor's own mean something else.

Consul ignores the case of IDs and of entries' names, and refuses some changes only when it applies them. A server that
did neither would bring deleted tokens back, and put refused intentions in force. Consul has no namespaces.

    table      the commands
    catalog    nodes, services, checks and transactions
    entries    configuration entries and intentions, with `entry_rules`
    acl        tokens, policies, roles and binding rules
    sessions   sessions, locks and prepared queries
"""
