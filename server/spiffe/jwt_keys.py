"""The leader's work on the keys of JWT-SVIDs. The primary datacenter changes them, and the others copy them.

All functions raise RpcError and RaftError.
"""

import asyncio
import logging
from functools import partial

from mesh.naming import ServiceIdentity, split_spiffe_id
from mesh.spiffe import jwt_svids, signing_keys
from mesh.spiffe.signing_keys import without_future, without_retired
from model.compat.log_formats import LogFormat
from model.errors import InvalidKeyDelay, RpcError
from model.go.durations import SECOND
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import IndexedJWTKeys, JWTKeyRequest, JWTSigningKey
from rpc.long_poll import LongPoll
from server.compat.older_servers import require_current_servers
from server.query.context import Context
from server.query.writes import confirm_leadership, write_metadata
from server.raft.errors import RaftError
from server.spiffe.rows import JWT_KEYS, read_jwt_keys, write_row
from server.state.revocations import JWT_KEYS_KEY, Revocation, encode_revocation, read_revocation

log = logging.getLogger("lictor.connect.ca")

PERIOD = 60.0


def _now(context: Context) -> int:
    return context.now_nanoseconds() // SECOND


def _read(context: Context) -> list[JWTSigningKey]:
    return read_jwt_keys(context.fsm.store)[0]


async def ensure_keys(context: Context) -> list[JWTSigningKey]:
    """Return the keys; the first is created now."""
    if keys := _read(context):
        return keys
    if context.ca.is_secondary:
        await context.call("ConnectCA.CreateJWTKey", JWTKeyRequest(datacenter=context.primary_datacenter))
        try:
            keys = (await context.call("ConnectCA.JWTKeys", _request_from_primary(context))).keys or []
        except RpcError as error:  # A denial is about the replication token, not about the caller's.
            log.warning("cannot copy the keys of JWT-SVIDs from the primary datacenter: error=%s", error)
        if not keys:
            raise RpcError("cannot copy the keys of JWT-SVIDs from the primary datacenter: see the leader's log")
    async with context.ca.jwt_key_edits:
        await confirm_leadership(context)
        if keys and not _read(context):
            await write_row(context, JWT_KEYS, keys)
        elif not _read(context):
            await _add_key(context, [], 0)
    return _read(context)


async def rotate_key(context: Context, delay: int | None, revokes: bool) -> JWTSigningKey:
    """Publish a key that signs after `delay` seconds, in place of any that waits for that; or revoke all others."""
    if delay is None:
        delay = 0 if revokes else signing_keys.NOTICE
    if not 0 <= delay <= signing_keys.LIFETIME or (revokes and delay):
        raise InvalidKeyDelay
    async with context.ca.jwt_key_edits:
        await confirm_leadership(context)
        kept = [] if revokes else without_future(without_retired(_read(context), _now(context)), _now(context))
        if len(kept) >= signing_keys.MAX_KEYS:
            raise RpcError(f"{len(kept)} keys have signed within an hour: wait, or revoke them")
        key = await _add_key(context, kept, delay if kept else 0)
        if revokes:
            earlier = read_revocation(context.fsm.store, JWT_KEYS_KEY)
            row = Revocation(max(context.now_nanoseconds(), earlier.requested_at + 1))
            await write_metadata(context, JWT_KEYS_KEY, encode_revocation(row))
        return key


async def _add_key(context: Context, kept: list[JWTSigningKey], delay: int) -> JWTSigningKey:
    require_current_servers(context, "JWT-SVIDs", LogFormat.RELEASE_0_8)
    key = await asyncio.to_thread(signing_keys.generate_signing_key, _now(context) + delay)
    await write_row(context, JWT_KEYS, [*kept, key])
    log.info("published a key for JWT-SVIDs: id=%s signs_in=%ds earlier_keys=%d", key.id, delay, len(kept))
    return key


async def sign_jwt(context: Context, identity: ServiceIdentity, audiences: list[str]) -> str:
    """Return a token for an identity that the caller may have."""
    if not split_spiffe_id(identity.uri)[1]:
        raise RpcError("the name of a service with a SPIFFE ID may only have letters, digits and .-_")
    try:
        jwt_svids.check_audiences(audiences)
    except jwt_svids.InvalidSvid as error:
        raise RpcError(str(error)) from None
    key = without_future(await ensure_keys(context), now := _now(context))[-1]
    return await asyncio.to_thread(jwt_svids.sign_svid, key, identity.uri, audiences, context.ca.jwt_issuer, now)


async def renew_keys(context: Context) -> None:
    """Publish the next key if that is due, and remove those whose tokens have expired."""
    async with context.ca.jwt_key_edits:
        keys = without_retired(_read(context), _now(context))
        if signing_keys.needs_successor(keys, _now(context)):
            await _add_key(context, keys, signing_keys.NOTICE)
        else:
            await write_row(context, JWT_KEYS, keys or None)


async def maintain_keys(context: Context) -> None:
    """Renew or copy the keys until cancelled."""
    if context.ca.is_secondary:
        request, copy = partial(_request_from_primary, context), partial(_copy_keys, context)
        await LongPoll[None](context, "ConnectCA.JWTKeys", request, copy, "the primary datacenter's JWT keys").run()
        return
    while True:
        try:
            await renew_keys(context)
        except (RpcError, RaftError) as error:
            log.warning("cannot renew the keys of JWT-SVIDs, will retry: error=%s", error)
        await asyncio.sleep(PERIOD)


def _request_from_primary(context: Context) -> DCSpecificRequest:
    return DCSpecificRequest(datacenter=context.primary_datacenter, token=context.acl.replication_secret())


async def _copy_keys(context: Context, reply: IndexedJWTKeys) -> None:
    try:
        async with context.ca.jwt_key_edits:
            await write_row(context, JWT_KEYS, reply.keys or None)
    except RaftError as error:
        raise RpcError(str(error)) from None
