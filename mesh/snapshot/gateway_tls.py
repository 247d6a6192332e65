"""The TLS of an API gateway's listeners: the certificates that they present, and those that they request."""

import functools
from collections.abc import Iterable, Sequence

import msgspec
from cryptography import x509

from mesh import naming
from mesh.entries.api_gateways import has_own_certificate, hosts_of
from mesh.hosts import ANY, covers, is_gateway_host
from mesh.snapshot.draft import Draft
from mesh.snapshot.gateway_routes import list_targets
from mesh.snapshot.parts import AppProtocol, FilterChain, HttpProxy, KeyPair, ServerTls, TcpProxy, TlsVersions
from mesh.snapshot.traffic import alpn_protocols
from model.go.pem import compact_pem
from model.kinds import EntryKind
from model.structs import api_gateway
from model.structs.catalog import ServiceRef
from model.structs.config_entries import GatewayTLSConfig


def add_key_pair(draft: Draft, reference: api_gateway.ResourceReference) -> KeyPair | None:
    """Add the certificate of an entry to the draft, and return it; None if there is no such entry."""
    entry = draft.entry(reference.kind or EntryKind.INLINE_CERTIFICATE, reference.name, reference.namespace)
    label = naming.service_label(reference.name, draft.resolve(reference.namespace))
    if isinstance(entry, api_gateway.InlineCertificateConfigEntry):
        pair = KeyPair(label, compact_pem(entry.certificate).decode(), compact_pem(entry.private_key).decode())
    elif isinstance(entry, api_gateway.FileSystemCertificateConfigEntry):  # An inline one may have the same name.
        pair = KeyPair(f"{entry.kind}/{label}", entry.certificate, entry.private_key, in_files=True)
    else:
        return None
    draft.certificates[pair.name] = pair
    return pair


class PortChains:
    """Collects the filter chains of one port."""

    def __init__(self, draft: Draft, gateway: api_gateway.APIGatewayConfigEntry) -> None:
        self._draft = draft
        self._gateway = gateway
        self._chains: list[FilterChain] = []
        self._extra_chains: list[FilterChain] = []
        """Chains for the other names of certificates, where no listener or route has them."""

    def finish(self) -> tuple[FilterChain, ...]:
        """Return all chains, with each server name in only one; otherwise Envoy rejects the whole port."""
        chains = list(self._chains)
        used_names = {name for chain in chains for name in chain.server_names}
        for chain in self._extra_chains:
            unused_names = tuple(name for name in chain.server_names if name not in used_names)
            used_names.update(unused_names)
            if unused_names:
                chains.append(msgspec.structs.replace(chain, server_names=unused_names))
        return tuple(dict.fromkeys(chains))

    def accept_any_server_name(self) -> None:
        """Let the first chain also take the connections with another server name, or without one."""
        if self._chains and all(chain.server_names for chain in self._chains):
            self._chains.append(msgspec.structs.replace(self._chains[0], server_names=()))

    def add(
        self,
        listener: api_gateway.APIGatewayListener,
        bound: api_gateway.BoundAPIGatewayListener,
        handler: TcpProxy | HttpProxy,
        hosts: tuple[str, ...] = (),
    ) -> None:
        """Add a chain for each certificate: callers get the one for their server name, or else the first.

        Without `hosts` it is for those of the listener. Chains for the other names of certificates are added at the
        end.

        A listener whose certificates are all missing has no chain, rather than one in plain text.
        """
        draft, tls = self._draft, listener.tls
        stat_prefix = naming.ingress_stats(listener.port)
        only = handler.clusters[0].cluster if isinstance(handler, TcpProxy) and len(handler.clusters) == 1 else ""
        if only in draft.clusters:  # Metrics take the service name from it.
            cluster = draft.clusters[only]
            stat_prefix = naming.upstream_stats(ServiceRef(cluster.service, cluster.namespace), draft.datacenter)
        own_hosts = hosts or ((listener.hostname,) if listener.hostname not in ("", ANY) else ())
        if has_own_certificate(self._gateway, listener):
            context = _validating_clients(self._own_tls(listener, bound), listener)
            self._chains.append(FilterChain(handler, stat_prefix, context, server_names=own_hosts))
            return
        if not tls.certificates:
            names = own_hosts if listener.protocol == "tls" else ()
            self._chains.append(FilterChain(handler, stat_prefix, server_names=names))
            return
        versions = TlsVersions(tls.min_version, tls.max_version, tuple(tls.cipher_suites or ()))
        pairs = [pair for item in bound.certificates or () if (pair := add_key_pair(draft, item)) is not None]
        valid = [_certificate_names(pair.certificate) if len(pairs) > 1 and not pair.in_files else () for pair in pairs]
        best_certificates = {host: _choose_certificate(valid, host) for host in own_hosts}
        for number, pair in enumerate(pairs):
            offered = _offered_protocols(draft.protocol(listener.protocol))
            context = _validating_clients(ServerTls(False, (), pair.name, "", offered, versions), listener)
            names = tuple(host for host in own_hosts if best_certificates[host] == number)
            if names or not (own_hosts or number):
                self._chains.append(FilterChain(handler, stat_prefix, context, server_names=names))
            others = tuple(name for name in valid[number] if not hosts or _any_covers(hosts, name))
            if not number:  # The first one is the default, but a wildcard of another would take precedence over that.
                wildcards = [name for later in valid[1:] for name in later if name.startswith("*.")]
                others = tuple(name for name in others if name not in wildcards and _any_covers(wildcards, name))
            if others:
                self._extra_chains.append(FilterChain(handler, stat_prefix, context, server_names=others))

    def _own_tls(
        self, listener: api_gateway.APIGatewayListener, bound: api_gateway.BoundAPIGatewayListener
    ) -> ServerTls:
        """Return TLS with the certificate of the gateway, which is valid for the hosts of the listener."""
        draft, common, own = self._draft, self._gateway.tls or GatewayTLSConfig(), listener.tls
        versions = TlsVersions(
            own.min_version or common.tls_min_version,
            own.max_version or common.tls_max_version,
            tuple(own.cipher_suites or common.cipher_suites or ()),
        )
        protocols = _offered_protocols(draft.protocol(listener.protocol))
        if common.sds is not None:
            return ServerTls(False, (), common.sds.cert_resource, common.sds.cluster_name, protocols, versions)
        namespaces = {draft.namespace}
        draft.dns_names.update(host for host in (listener.hostname,) if host not in ("", ANY))
        for reference in bound.routes or ():
            route = draft.entry(reference.kind, reference.name, reference.namespace)
            if isinstance(route, api_gateway.HTTPRouteConfigEntry):
                draft.dns_names.update(hosts_of(route))
            namespaces.update(target.namespace for target, _ in list_targets(route))
        draft.add_gateway_names("api-gateway", namespaces)
        return ServerTls(False, alpn=protocols, versions=versions)


def _validating_clients(tls: ServerTls, listener: api_gateway.APIGatewayListener) -> ServerTls:
    validation = listener.tls.client_validation
    if validation is None:
        return tls
    return msgspec.structs.replace(
        tls, client_roots=validation.ca_certificates, any_client=validation.insecure_fallback
    )


def _offered_protocols(protocol: AppProtocol) -> tuple[str, ...]:
    """Return what a listener offers to clients: HTTP clients may choose HTTP/2, whatever the services speak."""
    return alpn_protocols("http2" if protocol == "http" else protocol)


def _choose_certificate(names_of_each: Sequence[Sequence[str]], host: str) -> int:
    """Return the position of the certificate with the most specific name that covers a host, or else 0."""

    def rank(position: int) -> tuple[bool, int]:
        names = names_of_each[position]
        return host in names, max((len(name) for name in names if covers(name, host)), default=0)

    return max(range(len(names_of_each)), key=rank, default=0)


def _any_covers(names: Iterable[str], host: str) -> bool:
    return any(covers(name, host) for name in names)


@functools.lru_cache(1024)
def _certificate_names(certificate: str) -> tuple[str, ...]:
    """Return the host names that a certificate is valid for and that Envoy can match callers by.

    Without alternative names, that is its common name.
    """
    try:
        parsed = x509.load_pem_x509_certificate(certificate.encode())
        sections = (item.value for item in parsed.extensions if isinstance(item.value, x509.SubjectAlternativeName))
        names = [name for section in sections for name in section.get_values_for_type(x509.DNSName)]
        if not names:
            common = (str(item.value) for item in parsed.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME))
            names = [name for name in common if is_gateway_host(name.removeprefix("*."))]
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return ()
    return tuple(dict.fromkeys(name.lower() for name in names if name and "*" not in name.removeprefix("*.")))
