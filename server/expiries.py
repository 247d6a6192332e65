"""Lists all certificates in the replicated state whose end would stop calls."""

import functools
from collections.abc import Callable, Iterable, Iterator

from cryptography import x509

from mesh.identity.certificates import to_pem
from model.errors import RpcError
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, Stored, qualified
from model.structs.trust import NOTICE, Expiry, ExpiryKind, choose_notice
from server.certificate_authority.providers import find_renewal_period
from server.certificate_authority.roots import find_issuer
from server.spiffe.rows import list_trust_domains, read_bundle
from server.state.store import Store

MAX_LISTED = 100
_SEE_LOG = "The leader renews it; its log says why that fails."
_NEW_ROOT = "Replace it in the primary datacenter: `lictor connect ca rotate` does that, or says how."

MayRead = Callable[[ExpiryKind, str, Stored], bool]
"""Returns whether the caller may know of something, by its kind, name and namespace."""


def list_expiries(store: Store, may_read: MayRead = lambda kind, name, namespace: True) -> list[Expiry]:
    """Return those of the mesh's CA, and the most urgent of the others."""
    others = sorted(_list_others(store, may_read), key=lambda expiry: expiry.not_after - expiry.notice)
    return [*_list_mesh_ca(store), *others[:MAX_LISTED]]


def _list_mesh_ca(store: Store) -> Iterator[Expiry]:
    root, config = store.connect_ca.active_root(), store.connect_ca.config
    if root is None or config is None:
        return
    issuer = find_issuer(root)
    try:
        period = find_renewal_period(config) if issuer is None else 0.0
    except RpcError:
        period = 0.0
    notice, advice = (min(NOTICE, period / 2), _SEE_LOG) if period else (NOTICE, _NEW_ROOT)
    name = "the mesh's root certificate"
    yield Expiry(ExpiryKind.MESH_CA, name, root.not_after.unix, root.not_before.unix, notice, advice)
    if issuer is not None:
        begin, end = _read_validities(to_pem(issuer))[0]
        name = "the mesh's intermediate certificate"
        yield Expiry(ExpiryKind.MESH_CA, name, end, begin, choose_notice(end - begin), _SEE_LOG)


def _list_others(store: Store, may_read: MayRead) -> Iterator[Expiry]:
    for bundle in store.peerings.bundles:
        if may_read(ExpiryKind.PEER_ROOTS, bundle.peer_name, ""):
            name, advice = f"the root of the peer {bundle.peer_name}", "The peer must replace it, and be connected."
            yield from _describe_roots(ExpiryKind.PEER_ROOTS, name, bundle.root_pems or (), advice)
    for entry in list_trust_domains(store)[0]:
        if may_read(ExpiryKind.TRUST_DOMAIN_ROOTS, entry.name, ""):
            name, roots = f"the root of the trust domain {entry.name}", read_bundle(store, entry).bundle.roots or ()
            advice = "The trust domain must publish a new one." if entry.url else "Add its successor to Roots."
            yield from _describe_roots(ExpiryKind.TRUST_DOMAIN_ROOTS, name, roots, advice)
    for entry in store.config_entries.list_kind(EntryKind.INLINE_CERTIFICATE, None, ANY_NAMESPACE)[0]:
        validities = _read_validities(entry.certificate)
        if validities and may_read(ExpiryKind.INLINE_CERTIFICATE, entry.name, entry.namespace):
            (begin, end), name = validities[0], f"the inline certificate {qualified(entry.name, entry.namespace)}"
            advice = "Write the entry, or its Secret, with a new one."
            yield Expiry(ExpiryKind.INLINE_CERTIFICATE, name, end, begin, _choose_others_notice(end - begin), advice)


def _describe_roots(kind: ExpiryKind, name: str, roots: Iterable[str], advice: str) -> Iterator[Expiry]:
    """Yield the one that lasts longest: there are several during a rotation."""
    if validities := [validity for pem in roots for validity in _read_validities(pem)]:
        begin, end = max(validities, key=lambda validity: validity[1])
        yield Expiry(kind, name, end, 0.0, _choose_others_notice(end - begin), advice)


def _choose_others_notice(lifetime: float) -> float:
    """Return the notice for what others renew: ACME clients and SPIRE do that with a third or more left."""
    return min(NOTICE, lifetime / 5)


@functools.lru_cache(8192)
def _read_validities(pem: str) -> list[tuple[float, float]]:
    """Return the beginning and the end of each certificate; nothing for other text."""
    try:
        chain = x509.load_pem_x509_certificates(pem.encode())
        return [(item.not_valid_before_utc.timestamp(), item.not_valid_after_utc.timestamp()) for item in chain]
    except (ValueError, x509.InvalidVersion):
        return []
