"""Replicates policies, roles and tokens from the primary datacenter; a task of the leader in every other one.

For each kind it waits in the primary datacenter for a change of the whole list, compares the list with the local
state by hashes, and fetches what differs. Tokens that are local to a datacenter are not replicated.

The rows outside `default` are replicated separately, once this datacenter has namespaces: so a datacenter without
them never asks for such rows, and a missing namespace or permission does not hold up the rows of `default`.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import msgspec

from model.codec.wire import Wire
from model.commands import CommandType
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.time import GoTime
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.watches import Watch
from model.structs.acl import (
    ACLPolicyBatchDeleteRequest,
    ACLPolicyBatchGetRequest,
    ACLPolicyBatchSetRequest,
    ACLPolicyListRequest,
    ACLReplicationStatus,
    ACLRoleBatchDeleteRequest,
    ACLRoleBatchGetRequest,
    ACLRoleBatchSetRequest,
    ACLRoleListRequest,
    ACLTokenBatchDeleteRequest,
    ACLTokenBatchGetRequest,
    ACLTokenBatchSetRequest,
    ACLTokenListRequest,
)
from model.structs.base import Query
from model.token_bucket import TokenBucket
from rpc.long_poll import LongPoll, PollSettings
from server.leader.replication_gauges import run_replication
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

BLOCKING_WAIT = 60.0
"""Wait time of one blocking query for a list, in seconds."""
MIN_PAUSE = 1.0
MAX_PAUSE = 60.0
"""Seconds between rounds: the minimum on average, and the maximum after failures."""
BURST = 5
"""Rounds that may follow each other at once: a script may create a policy, and then link a local token to it."""
NAMESPACE_LAG = 2.0
"""Seconds for which a new row waits for its namespace, before the round counts as failed."""
BATCH_SIZE = 128
"""Rows that are fetched or written at a time."""


class ReplicatedKind(NamedTuple):
    """One kind of rows: how to list and fetch them in the primary datacenter, and to write and delete them here."""

    method: str
    rows: str
    """The field of replies with the rows."""
    ids: str
    """The field of requests with the IDs to fetch."""
    progress: str
    """The field of the status with the replicated index."""
    list_request: Callable[..., Query]
    get_request: Callable[..., Query]
    put: CommandType
    delete: CommandType
    put_request: Callable[[list[Any]], Wire]
    delete_request: Callable[[list[str]], Wire]


POLICIES = ReplicatedKind(
    "ACL.Policy",
    "policies",
    "policy_ids",
    "replicated_index",
    ACLPolicyListRequest,
    ACLPolicyBatchGetRequest,
    CommandType.ACL_POLICY,
    CommandType.ACL_POLICY_DELETE,
    lambda rows: ACLPolicyBatchSetRequest(policies=rows),
    lambda ids: ACLPolicyBatchDeleteRequest(policy_ids=ids),
)
ROLES = ReplicatedKind(
    "ACL.Role",
    "roles",
    "role_ids",
    "replicated_role_index",
    ACLRoleListRequest,
    ACLRoleBatchGetRequest,
    CommandType.ACL_ROLE,
    CommandType.ACL_ROLE_DELETE,
    lambda rows: ACLRoleBatchSetRequest(roles=rows, allow_missing_links=True),
    lambda ids: ACLRoleBatchDeleteRequest(role_ids=ids),
)
TOKENS = ReplicatedKind(
    "ACL.Token",
    "tokens",
    "accessor_ids",
    "replicated_token_index",
    ACLTokenListRequest,
    ACLTokenBatchGetRequest,
    CommandType.ACL_TOKEN,
    CommandType.ACL_TOKEN_DELETE,
    lambda rows: ACLTokenBatchSetRequest(tokens=rows, allow_missing_links=True, from_replication=True),
    lambda ids: ACLTokenBatchDeleteRequest(token_ids=ids),
)


def diff_hashes(local: dict[str, bytes], remote: dict[str, bytes]) -> tuple[list[str], list[str]]:
    """Return the IDs to fetch and those to delete, from the hashes of rows by their IDs. Pure."""
    changed = [identifier for identifier, digest in remote.items() if local.get(identifier) != digest]
    return changed, [identifier for identifier in local if identifier not in remote]


class AclReplication:
    """The ACL replication during one leadership: of `default`, or with the `namespace` "*" of all others."""

    def __init__(self, context: Context, namespace: Stored = "") -> None:
        self._context = context
        self._namespace = namespace

    async def run(self) -> None:
        """Replicate until cancelled; returns at once in the primary datacenter."""
        acl = self._context.acl
        if not acl.is_secondary:
            return
        tokens_too = acl.settings.token_replication
        acl.replication = ACLReplicationStatus(
            enabled=True,
            running=True,
            replication_type="tokens" if tokens_too else "policies",
            source_datacenter=acl.settings.primary_datacenter,
        )
        kinds = [POLICIES, ROLES, *([TOKENS] if tokens_too else [])]
        try:
            async with asyncio.TaskGroup() as tasks:
                long_polls = [self.long_poll(kind) for kind in kinds]
                for kind, long_poll in zip(kinds, long_polls, strict=True):
                    tasks.create_task(run_replication(f"acl-{kind.rows}", long_poll))
                tasks.create_task(self._refresh_on_local_changes(long_polls))
                await self._until_namespaces_are_enabled()
                for kind in kinds:
                    long_polls.append(AclReplication(self._context, ANY_NAMESPACE).long_poll(kind))
                    tasks.create_task(long_polls[-1].run())
        finally:
            acl.replication = msgspec.structs.replace(acl.replication, running=False)

    async def _refresh_on_local_changes(self, long_polls: list[LongPoll[int]]) -> None:
        """Begin a round after a change of the replication token, or of the auth methods here.

        Deleting an auth method also deletes the replicated tokens of the primary's method with that name.
        """
        context = self._context

        def read_inputs() -> tuple[str, int]:
            return context.acl.replication_secret(), context.fsm.store.acl.methods.track(ANY_NAMESPACE, None)

        last_inputs = read_inputs()
        while True:
            await asyncio.sleep(MIN_PAUSE)
            if (inputs := read_inputs()) != last_inputs:
                last_inputs = inputs
                for long_poll in long_polls:
                    long_poll.refresh_now()

    async def _until_namespaces_are_enabled(self) -> None:
        while not (store := self._context.fsm.store).namespaces.enabled:
            watch = Watch()
            watch.track(topics.NAMESPACES)
            await watch.until_fired(store.watches)

    def long_poll(self, kind: ReplicatedKind) -> LongPoll[int]:
        """Return the long poll that replicates the rows of a kind, now and after every change of the list; its
        result is their index.
        """
        context = self._context
        options = {"include_global": True} if kind is TOKENS else {}
        clock = asyncio.get_running_loop().time
        rounds = TokenBucket(1 / MIN_PAUSE, BURST, clock())

        async def replicate(reply: Any) -> int:
            try:
                await self._replicate(kind, getattr(reply, kind.rows) or [])
            except RaftError as error:
                raise RpcError(str(error)) from None
            self._update_status(last_success=self._now(), **{kind.progress: reply.index})
            if reply.results_filtered_by_acls:
                record_failure(RpcError("the replication token lacks permission 'acl:write' in some namespaces"))
            await asyncio.sleep(rounds.reserve(clock()))
            return int(reply.index)

        def record_failure(error: Exception) -> None:
            self._update_status(last_error=self._now(), last_error_message=str(error))

        poll_settings = PollSettings(wait=BLOCKING_WAIT, first_pause=MIN_PAUSE, longest_pause=MAX_PAUSE)
        description = f"the ACL {kind.rows} of the primary datacenter" + ("'s namespaces" if self._namespace else "")
        return LongPoll(
            context,
            f"{kind.method}List",
            lambda: self._request(kind.list_request, **options),
            replicate,
            description,
            record_failure,
            poll_settings,
        )

    def _update_status(self, **changes: Any) -> None:
        acl = self._context.acl
        acl.replication = msgspec.structs.replace(acl.replication, **changes)

    def _now(self) -> GoTime:
        return GoTime.from_unix_nanoseconds(self._context.now_nanoseconds() // SECOND * SECOND)

    async def _replicate(self, kind: ReplicatedKind, listed: list[Any]) -> None:
        """Make the local rows the same as those of the primary datacenter. Raises RpcError and RaftError."""
        rows = {_id(row): row for row in listed if self._covers(row)}
        remote = {identifier: _digest(row) for identifier, row in rows.items()}
        changed, deleted = diff_hashes(self._local_hashes(kind), remote)
        for batch in _split_batches(deleted):  # First, as a new row may have the name of a deleted one.
            await propose(self._context, kind.delete, kind.delete_request(batch))
        if kind is not TOKENS:
            await self._release_names(kind, [rows[identifier] for identifier in changed])
        acl = self._context.fsm.store.acl
        early = {identifier for identifier in changed if not acl.is_active(rows[identifier].namespace)}
        await self._copy(kind, (identifier for identifier in changed if identifier not in early))
        if early:  # Namespaces are replicated on their own.
            await self._wait_for_namespaces({rows[identifier].namespace for identifier in early})
            await self._copy(kind, sorted(early))

    async def _release_names(self, kind: ReplicatedKind, changed: list[Any]) -> None:
        """Rename the local policies or roles whose names have passed to other rows, so that those can be written.

        Two rows may have exchanged their names, so no order of writes would do. A renamed row keeps its permissions,
        and has its ID as its name until it is copied, too.
        """
        acl = self._context.fsm.store.acl
        find_by_name = acl.policy_by_name if kind is POLICIES else acl.role_by_name
        renamed = {}
        for row in changed:
            holder, _ = find_by_name(row.name, namespace=row.namespace)
            if holder is not None and holder.id != row.id:
                renamed[holder.id] = msgspec.structs.replace(holder, name=holder.id, hash=None)
        for batch in _split_batches(list(renamed)):
            await propose(self._context, kind.put, kind.put_request([renamed[identifier] for identifier in batch]))

    async def _release_secrets(self, tokens: list[Any]) -> None:
        """Delete the tokens here that have the secrets of these, so that these can be written."""
        holders = {token.accessor_id: self._context.fsm.store.acl.token_by_secret(token.secret_id) for token in tokens}
        replaced = [row.accessor_id for accessor, row in holders.items() if row and row.accessor_id != accessor]
        if replaced:
            log.warning("deleting tokens that have the secrets of global ones: accessors=%s", replaced)
            await propose(self._context, TOKENS.delete, TOKENS.delete_request(replaced))

    def _covers(self, row: Any) -> bool:
        return bool(row.namespace) == bool(self._namespace)

    async def _wait_for_namespaces(self, names: set[Stored]) -> None:
        """Wait a moment until these namespaces exist here. Raises RpcError if they do not."""
        deadline = asyncio.get_running_loop().time() + NAMESPACE_LAG
        while missing := [name for name in names if not self._context.fsm.store.acl.is_active(name)]:
            watch = Watch()
            watch.track(topics.NAMESPACES)
            if not await watch.wait(self._context.fsm.store.watches, deadline - asyncio.get_running_loop().time()):
                raise RpcError(f'the namespace "{min(missing)}" has not been replicated yet, or is being deleted')

    async def _copy(self, kind: ReplicatedKind, identifiers: Iterable[str]) -> None:
        """Replicate rows after those that they link to, so that a token never arrives without its permissions."""
        for batch in _split_batches(list(identifiers)):
            rows = await self._fetch(kind, batch)
            for linked, name in ((POLICIES, "policies"), (ROLES, "roles")):
                links = {link.id for row in rows for link in getattr(row, name, None) or ()}
                await self._copy(linked, links - self._local_hashes(linked).keys())
            if kind is TOKENS:
                await self._release_secrets(rows)
            if rows:  # The linked rows may be gone there too.
                await propose(self._context, kind.put, kind.put_request(rows))

    def _local_hashes(self, kind: ReplicatedKind) -> dict[str, bytes]:
        acl = self._context.fsm.store.acl
        if kind is TOKENS:
            return {row.accessor_id: _digest(row) for row in acl.tokens if not row.local and self._covers(row)}
        rows: Iterable[Any] = acl.policies if kind is POLICIES else acl.roles
        return {row.id: _digest(row) for row in rows if self._covers(row)}

    async def _fetch(self, kind: ReplicatedKind, identifiers: list[str]) -> list[Any]:
        request = self._request(kind.get_request, **{kind.ids: identifiers})
        reply = await self._context.call(f"{kind.method}BatchRead", request)
        if getattr(reply, "redacted", False):
            raise RpcError("the replication token lacks permission 'acl:write', so it receives no secrets")
        return [row for row in getattr(reply, kind.rows) or () if self._covers(row)]

    def _request(self, request: Callable[..., Query], **fields: Any) -> Query:
        """Return the arguments of a call to the primary datacenter."""
        acl = self._context.acl
        return request(
            datacenter=acl.settings.primary_datacenter,
            token=acl.replication_secret(),
            allow_stale=True,
            namespace=self._namespace,
            **fields,
        )


def _digest(row: Any) -> bytes:
    """Return the hash of a row. A token's lacks the secret, which changes if the token is deleted and created again."""
    created = getattr(row, "create_time", None)
    return (row.hash or b"") + (b"%d.%d" % (created.seconds, created.nanoseconds) if created else b"")


def _id(row: Any) -> str:
    return str(row.accessor_id if hasattr(row, "accessor_id") else row.id)


def _split_batches(identifiers: list[str]) -> Iterable[list[str]]:
    return (identifiers[start : start + BATCH_SIZE] for start in range(0, len(identifiers), BATCH_SIZE))
