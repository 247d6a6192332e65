"""The commands that are applied differently if Consul wrote them."""

from collections.abc import Callable
from typing import Any

from model.commands import CommandType
from server.state.consul_commands import acl, catalog, entries, sessions
from server.state.store import Store

CONSUL_COMMANDS: dict[CommandType, Callable[[Store, int, Any], Any]] = {
    CommandType.REGISTER: catalog.register,
    CommandType.DEREGISTER: catalog.deregister,
    CommandType.TXN: catalog.apply_transaction,
    CommandType.CONFIG_ENTRY: entries.change_entry,
    CommandType.INTENTION: entries.change_intention,
    CommandType.KVS: sessions.change_key,
    CommandType.SESSION: sessions.change_session,
    CommandType.PREPARED_QUERY: sessions.change_query,
    CommandType.ACL_TOKEN: acl.put_tokens,
    CommandType.ACL_TOKEN_DELETE: acl.delete_tokens,
    CommandType.ACL_POLICY: acl.put_policies,
    CommandType.ACL_POLICY_DELETE: acl.delete_policies,
    CommandType.ACL_ROLE: acl.put_roles,
    CommandType.ACL_ROLE_DELETE: acl.delete_roles,
    CommandType.ACL_BINDING_RULE: acl.put_rules,
    CommandType.ACL_BINDING_RULE_DELETE: acl.delete_rules,
}
