"""The leader fetches the bundles of federated trust domains, each at its own pace."""

import asyncio
import logging
import ssl
from functools import partial

from eventloop.backoff import Backoff
from eventloop.tasks import Tasks
from http_client.request import Tls
from mesh.spiffe.bundles import BundleError, ParsedBundle, parse_bundle
from model.errors import RpcError
from model.go.durations import SECOND
from model.kinds import EntryKind
from model.store.watches import Watch
from model.structs.config_entries import TrustDomainConfigEntry
from model.structs.connect import SpiffeBundle
from rpc.contexts import trusting_context
from server.acl.login.http_request import HttpRequest, RequestFailed, fetch
from server.query.context import Context
from server.raft.errors import RaftError
from server.spiffe.rows import BUNDLES, FetchedBundle, read_bundle, write_row

log = logging.getLogger("lictor.connect.ca")

MIN_REFRESH, MAX_REFRESH = 5.0, 60.0
"""The bounds of a refresh hint, and of the pauses after failures, in seconds."""


async def follow_trust_domains(context: Context) -> None:
    """Keep the stored bundles fresh until cancelled."""
    running: dict[tuple[str, int], asyncio.Task[None]] = {}
    async with Tasks(log) as tasks:
        while True:
            store, watch = context.fsm.store, Watch()
            entries = store.config_entries.rows_of_kind(EntryKind.TRUST_DOMAIN, watch)
            wanted = {(entry.name, entry.modify_index): entry for entry in entries if entry.url}
            for key in running.keys() - wanted.keys():
                running.pop(key).cancel()
            stored = {row.key for row in store.metadata.rows.with_prefix(BUNDLES)}
            if unused := stored.difference(BUNDLES + name for name, _ in wanted):
                if not await _try_write(context, min(unused), None):
                    await asyncio.sleep(MIN_REFRESH)
                continue
            for key in wanted.keys() - running.keys():
                running[key] = tasks.keep("fetching a bundle", partial(_follow, context, wanted[key]))
            await watch.until_fired(store.watches)


async def _follow(context: Context, entry: TrustDomainConfigEntry) -> None:
    backoff = Backoff(MIN_REFRESH, MAX_REFRESH)
    while True:
        known, now = read_bundle(context.fsm.store, entry), context.now_nanoseconds() // SECOND
        try:
            bundle, hint, problem = await _fetch_bundle(entry, known.bundle, now)
            backoff.reset()
            pause = min(max(hint, MIN_REFRESH), MAX_REFRESH)
            changed_at = (bundle == known.bundle and known.changed_at) or now
        except (RequestFailed, BundleError) as error:
            pause, problem = backoff.next_delay(), str(error)[:500].encode("unicode_escape").decode()
            bundle, changed_at = known.bundle, known.changed_at
        row = FetchedBundle(known.origin, bundle, changed_at, (known.failing_since or now) if problem else 0, problem)
        if row != known and problem:
            log.warning("a trust domain has no current bundle: trust_domain=%s error=%s", entry.name, problem)
        elif row != known:
            log.info("fetched a bundle: trust_domain=%s roots=%d", entry.name, len(bundle.roots or ()))
        await asyncio.sleep(pause if await _try_write(context, BUNDLES + entry.name, row) else MIN_REFRESH)


async def _try_write(context: Context, key: str, row: FetchedBundle | None) -> bool:
    try:
        await write_row(context, key, row)
    except (RpcError, RaftError) as error:
        log.warning("cannot store a bundle, will retry: trust_domain=%s error=%s", key.removeprefix(BUNDLES), error)
        return False
    return True


async def _fetch_bundle(entry: TrustDomainConfigEntry, known: SpiffeBundle, now: int) -> ParsedBundle:
    """The endpoint is verified by its SPIFFE ID if the entry has one, or else by its host."""
    tls = None
    if entry.endpoint_id:
        if not known.roots:
            raise BundleError("the last bundle has no root that could verify the endpoint: give the entry new Roots")
        try:
            tls = Tls(await asyncio.to_thread(trusting_context, pem="".join(known.roots)), uri=entry.endpoint_id)
        except ssl.SSLError as error:
            raise BundleError(f"cannot use the roots: {error}") from None
        tls.context.check_hostname = False
    response = await fetch(HttpRequest("GET", entry.url, authorities=entry.ca_cert, follow=True), tls=tls)
    if response.status != 200:
        raise RequestFailed(f"the endpoint responded with status {response.status}")
    return await asyncio.to_thread(parse_bundle, entry.name, response.body, now)
