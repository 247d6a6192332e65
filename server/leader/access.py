"""The leader's tasks for access control: it creates the built-in policies and tokens, and removes expired
tokens.
"""

import logging

import msgspec

from model.acl.authorizer import ANONYMOUS_SECRET
from model.acl.hashes import policy_hash, token_hash
from model.acl.identities import ANONYMOUS_ID, BUILTIN_POLICIES, management_token
from model.commands import CommandType
from model.go.durations import MINUTE
from model.go.time import GoTime
from model.structs.acl import (
    ACLPolicyBatchSetRequest,
    ACLToken,
    ACLTokenBatchDeleteRequest,
    ACLTokenBatchSetRequest,
    ACLTokenBootstrapRequest,
)
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.acl.resolver import FORMER_SECRET_KEY, MANAGEMENT_SECRET_KEY
from server.proxy_statuses import PROXY_KEY
from server.query.context import Context
from server.query.writes import propose

log = logging.getLogger("lictor.leader")

_BATCH = 256
"""Expired tokens per command."""
FORMER_SECRET_TTL = 15 * MINUTE
"""Nanoseconds for which the servers' replaced secret stays valid: their blocking queries and queued reports have it."""


async def create_builtins(context: Context) -> None:
    """Replace the servers' secret, and create missing built-in policies and tokens. Raises RpcError, RaftError."""
    settings = context.acl.settings
    if not settings.enabled:
        return
    await _replace_management_secret(context)
    if context.connect_enabled and not context.fsm.store.metadata.value(PROXY_KEY):
        entry = SystemMetadataEntry(key=PROXY_KEY, value=context.uuid())
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    if context.acl.is_secondary:
        return  # Policies and tokens come from the primary datacenter.
    acl = context.fsm.store.acl
    outdated = []
    for builtin in BUILTIN_POLICIES.values():
        existing, _ = acl.policy(builtin.id)
        if existing is None or existing.rules != builtin.rules:
            # Its name and description may have been changed; its rules are set by this version.
            policy = builtin if existing is None else msgspec.structs.replace(existing, rules=builtin.rules)
            outdated.append(msgspec.structs.replace(policy, hash=policy_hash(policy)))
    if outdated:
        await propose(context, CommandType.ACL_POLICY, ACLPolicyBatchSetRequest(policies=outdated))
    if settings.initial_management and acl.token_by_secret(settings.initial_management) is None:
        token = management_token(
            context.uuid(), settings.initial_management, "Initial Management Token", context.now_nanoseconds()
        )
        if acl.bootstrap_index():
            await propose(context, CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token]))
        else:
            await propose(context, CommandType.ACL_BOOTSTRAP, ACLTokenBootstrapRequest(token=token))
        log.info("created the initial management token: accessor=%s", token.accessor_id)
    if acl.token(ANONYMOUS_ID)[0] is None:
        anonymous = ACLToken(
            accessor_id=ANONYMOUS_ID,
            secret_id=ANONYMOUS_SECRET,
            description="Anonymous Token",
            create_time=GoTime.from_unix_nanoseconds(context.now_nanoseconds()),
        )
        anonymous = msgspec.structs.replace(anonymous, hash=token_hash(anonymous))
        await propose(context, CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[anonymous]))


async def _replace_management_secret(context: Context) -> None:
    """Give the servers a new secret, so that the one in an earlier snapshot expires."""
    values = {MANAGEMENT_SECRET_KEY: context.uuid()}
    if former := context.fsm.store.metadata.value(MANAGEMENT_SECRET_KEY):
        values = {FORMER_SECRET_KEY: f"{former} {context.now_nanoseconds() + FORMER_SECRET_TTL}", **values}
    for key, value in values.items():
        entry = SystemMetadataEntry(key=key, value=value)
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))


async def remove_expired_tokens(context: Context) -> None:
    """Remove expired tokens; they are rejected already. Raises RpcError, RaftError."""
    if not context.acl.enabled:
        return
    expired = context.fsm.store.acl.expired_tokens(context.now_nanoseconds())
    for start in range(0, len(expired), _BATCH):
        accessors = [token.accessor_id for token in expired[start : start + _BATCH]]
        await propose(context, CommandType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(token_ids=accessors))
        log.info("removed expired tokens: tokens=%d", len(accessors))
