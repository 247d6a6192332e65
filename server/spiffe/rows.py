"""Stores keys and fetched bundles as JSON in system metadata, which Consul and earlier releases keep and ignore."""

import hashlib

import msgspec
from cryptography import x509

from model.kinds import EntryKind
from model.store import topics
from model.store.watches import Watch
from model.structs.config_entries import TrustDomainConfigEntry
from model.structs.connect import JWTSigningKey, SpiffeBundle
from server.query.context import Context
from server.query.writes import write_metadata
from server.state.store import Store

PREFIX = "lictor/spiffe/"
JWT_KEYS, BUNDLES = f"{PREFIX}jwt-keys", f"{PREFIX}bundles/"


class FetchedBundle(msgspec.Struct, frozen=True):
    """The last good bundle of a trust domain, and why it could not be fetched since. Times are Unix seconds.

    A fetch that changes nothing is not recorded. `origin` ties it to its entry: a new one, or new `Roots`, start over.
    """

    origin: str
    bundle: SpiffeBundle
    changed_at: int = 0
    failing_since: int = 0
    error: str = ""


def read_jwt_keys(store: Store, watch: Watch | None = None) -> tuple[list[JWTSigningKey], int]:
    """Return the keys, of which there are none before their first use, and their index."""
    text = store.metadata.value(JWT_KEYS, watch)
    return msgspec.json.decode(text or "[]", type=list[JWTSigningKey]), _index_of(store, JWT_KEYS)


def read_bundle(store: Store, entry: TrustDomainConfigEntry) -> FetchedBundle:
    """Return the bundle of an entry; until one is fetched, that has its `Roots`."""
    origin = f"{entry.create_index} {hashlib.sha256(''.join(entry.roots or ()).encode()).hexdigest()}"
    text = entry.url and store.metadata.value(BUNDLES + entry.name)
    if text and (row := msgspec.json.decode(text, type=FetchedBundle)).origin == origin:
        return row
    return FetchedBundle(origin, SpiffeBundle(trust_domain=entry.name, roots=entry.roots))


def diagnose_bundle(store: Store, entry: TrustDomainConfigEntry, now: float) -> FetchedBundle:
    """Like `read_bundle`, but fixed roots count as failing once all have expired."""
    row, expired_at = read_bundle(store, entry), 0
    if entry.url:
        return row
    for root in (item for text in entry.roots or () for item in x509.load_pem_x509_certificates(text.encode())):
        if (expired_at := max(expired_at, int(root.not_valid_after_utc.timestamp()))) >= now:
            return row
    return msgspec.structs.replace(row, failing_since=expired_at, error="all its Roots have expired")


def list_trust_domains(store: Store, watch: Watch | None = None) -> tuple[list[TrustDomainConfigEntry], int]:
    """Return the entries, and the index of them and their bundles."""
    entries, index = store.config_entries.list_kind(EntryKind.TRUST_DOMAIN, watch)
    if watch is not None and entries:
        watch.track(topics.METADATA)
    return entries, max((index, *(_index_of(store, BUNDLES + entry.name) for entry in entries if entry.url)))


def _index_of(store: Store, key: str) -> int:
    row = store.metadata.rows.get(key)
    return row.modify_index if row is not None else 0


async def write_row(context: Context, key: str, value: list[JWTSigningKey] | FetchedBundle | None) -> None:
    """Replicate a row if it has changed, or with None its deletion. Raises RpcError, RaftError."""
    text = "" if value is None else msgspec.json.encode(value, order="sorted").decode()
    await write_metadata(context, key, text)
