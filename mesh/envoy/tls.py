"""Translates the TLS settings of listeners and clusters, and the secrets that they reference.

Certificates and roots are secrets of their own, not parts of listeners and clusters. So a renewed certificate affects
no connection, and clusters are the same for all proxies that call a service in the same way.
"""

import ipaddress
from collections.abc import Iterable, Iterator
from typing import Any

from envoy.config.core.v3 import base_pb2
from envoy.extensions.transport_sockets.tls.v3 import common_pb2, secret_pb2, tls_pb2, tls_spiffe_validator_config_pb2

from mesh.entries.tls import SUITES
from mesh.envoy.messages import ADS, Message, extension_config, named_config
from mesh.envoy.resource import ROOTS
from mesh.envoy.system_roots import read_system_roots
from mesh.naming import is_federated
from mesh.snapshot.parts import ClientTls, Cluster, ServerTls, Snapshot, TlsVersions, TrustBundle

LEAF = "leaf"
SYSTEM_ROOTS = "system-roots"
_VERSIONS = {
    "TLS_AUTO": "TLS_AUTO",
    "TLSv1_0": "TLSv1_0",
    "TLSv1_1": "TLSv1_1",
    "TLSv1_2": "TLSv1_2",
    "TLSv1_3": "TLSv1_3",
}


def certificate_name(service: str) -> str:
    """Return the name of the secret with a gateway's certificate."""
    return f"certificate:{service}"


def roots_name(peers: tuple[str, ...]) -> str:
    """Return the name of the secret with the roots for callers (including peers'), or for one peer's services."""
    return ":".join((ROOTS, *peers))


def _secret_config(name: str, config: Message = ADS) -> dict[str, Any]:
    return {"name": name, "sds_config": config}


def _tls_parameters(versions: TlsVersions) -> dict[str, Any]:
    suites = [SUITES.get(name, name) for name in versions.ciphers]
    parameters: dict[str, Any] = {"cipher_suites": suites, "ecdh_curves": versions.groups}
    if versions.minimum:
        parameters["tls_minimum_protocol_version"] = _VERSIONS.get(versions.minimum, "TLS_AUTO")
    if versions.maximum:
        parameters["tls_maximum_protocol_version"] = _VERSIONS.get(versions.maximum, "TLS_AUTO")
    return parameters


def server_socket(tls: ServerTls, callers: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return the transport socket of a filter chain.

    `callers` are expressions for the identities in certificates; without any, every certificate of the mesh is
    accepted.
    """
    if tls.sds_cluster:
        certificate = _secret_config(tls.certificate, _sds_source(tls.sds_cluster))
    else:
        certificate = _secret_config(certificate_name(tls.certificate) if tls.certificate else LEAF)
    common: dict[str, Any] = {
        "tls_params": _tls_parameters(tls.versions),
        "tls_certificate_sds_secret_configs": [certificate],
        "alpn_protocols": tls.alpn,
    }
    if tls.mutual and callers:
        names = [{"san_type": "URI", "matcher": {"safe_regex": {"regex": regex}}} for regex in callers]
        common["combined_validation_context"] = {
            "default_validation_context": {"match_typed_subject_alt_names": names},
            "validation_context_sds_secret_config": _secret_config(roots_name(tls.peers)),
        }
    elif tls.mutual:
        common["validation_context_sds_secret_config"] = _secret_config(roots_name(tls.peers))
    elif tls.client_roots:
        common["validation_context"] = {
            "trusted_ca": _inline_source(tls.client_roots),
            "trust_chain_verification": "ACCEPT_UNTRUSTED" if tls.any_client else "VERIFY_TRUST_CHAIN",
        }
    is_required = tls.mutual or bool(tls.client_roots and not tls.any_client)
    context = tls_pb2.DownstreamTlsContext(common_tls_context=common, require_client_certificate={"value": is_required})
    return named_config("tls", context)


def _sds_source(cluster: str) -> Message:
    """Return the source of secrets that an SDS server of the operator provides over gRPC."""
    service = {"envoy_grpc": {"cluster_name": cluster}, "timeout": {"seconds": 5}}
    api = {"api_type": "GRPC", "transport_api_version": "V3", "grpc_services": [service]}
    return type(ADS)(api_config_source=api, resource_api_version="V3")


def client_socket(tls: ClientTls) -> dict[str, Any]:
    """Return the transport socket of a cluster."""
    common: dict[str, Any] = {"tls_params": _tls_parameters(tls.versions), "alpn_protocols": tls.alpn}
    if tls.mesh:
        names = [{"san_type": "URI", "matcher": {"exact": identity}} for identity in tls.identities]
        certificate = certificate_name(tls.certificate) if tls.certificate else LEAF
        common["tls_certificate_sds_secret_configs"] = [_secret_config(certificate)]
        common["combined_validation_context"] = {
            "default_validation_context": {"match_typed_subject_alt_names": names},
            "validation_context_sds_secret_config": _secret_config(roots_name((tls.peer,) if tls.peer else ())),
        }
    else:
        if tls.cert_file:
            pair = {"certificate_chain": {"filename": tls.cert_file}, "private_key": {"filename": tls.key_file}}
            common["tls_certificates"] = [pair]
        elif tls.certificate:
            common["tls_certificate_sds_secret_configs"] = [_secret_config(certificate_name(tls.certificate))]
        by_name = {"match_typed_subject_alt_names": list(_name_matchers(tls.identities or (tls.server_name,)))}
        sources = {"filename": tls.ca_file, "inline_string": tls.ca_text, "environment_variable": tls.ca_variable}
        if tls.system_roots:
            common["combined_validation_context"] = {
                "default_validation_context": by_name,
                "validation_context_sds_secret_config": _secret_config(SYSTEM_ROOTS),
            }
        elif trusted := {kind: value for kind, value in sources.items() if value}:
            common["validation_context"] = {"trusted_ca": trusted, **by_name}
    server_name = "" if not tls.mesh and _canonical_address(tls.server_name) else tls.server_name.removesuffix(".")
    return named_config("tls", tls_pb2.UpstreamTlsContext(common_tls_context=common, sni=server_name))


def _name_matchers(names: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Yield the matchers for certificates that have one of these host names, addresses or URIs."""
    for name in filter(None, names):
        if "://" in name:
            yield {"san_type": "URI", "matcher": {"exact": name}}
            continue
        if address := _canonical_address(name):
            yield {"san_type": "IP_ADDRESS", "matcher": {"exact": address}}
        # Some CAs write addresses as DNS names.
        yield {"san_type": "DNS", "matcher": {"exact": name.removesuffix(".") or name}}


def _canonical_address(name: str) -> str:
    """Return an IP address as Envoy writes it; "" for anything else."""
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        return ""


def trusts_system_roots(cluster: Cluster) -> bool:
    """Return whether a cluster needs the secret `SYSTEM_ROOTS`."""
    return cluster.tls is not None and cluster.tls.system_roots


def list_secrets(snapshot: Snapshot, clusters: Iterable[Cluster]) -> Iterator[Message]:
    """Yield every secret that the listeners of a snapshot and `clusters` reference."""
    if any(map(trusts_system_roots, clusters)) and (roots := read_system_roots()):
        yield secret_pb2.Secret(name=SYSTEM_ROOTS, validation_context={"trusted_ca": _inline_source(roots)})
    yield _certificate_secret(
        LEAF, _inline_source(snapshot.leaf.certificate), _inline_source(snapshot.leaf.private_key)
    )
    for pair in snapshot.certificates:
        source = _file if pair.in_files else _inline_source
        yield _certificate_secret(certificate_name(pair.name), source(pair.certificate), source(pair.private_key))
    bundles = {bundle.peer: bundle for bundle in snapshot.trust}
    local_bundle = bundles[""]
    yield secret_pb2.Secret(name=ROOTS, validation_context={"trusted_ca": _inline_source("".join(local_bundle.roots))})
    for peer, bundle in bundles.items():
        if peer and not is_federated(peer):
            trusted = {"trusted_ca": _inline_source("".join(bundle.roots))}
            yield secret_pb2.Secret(name=roots_name((peer,)), validation_context=trusted)
    callers = {
        chain.tls.peers for listener in snapshot.listeners for chain in listener.chains if chain.tls and chain.tls.peers
    }
    for peers in callers:
        yield _caller_validation(
            roots_name(peers), [local_bundle, *(bundles[peer] for peer in peers if peer in bundles)]
        )


def _caller_validation(name: str, bundles: list[TrustBundle]) -> Message:
    """Return the secret that verifies each trust domain by its own roots only."""
    roots = {bundle.trust_domain: bundle.roots for bundle in bundles}  # Peers may share a domain, and its roots.
    domains = [{"name": domain, "trust_bundle": _inline_source("".join(pems))} for domain, pems in roots.items()]
    config = tls_spiffe_validator_config_pb2.SPIFFECertValidatorConfig(trust_domains=domains)
    validator = extension_config("envoy.tls.cert_validator.spiffe", config)
    context = common_pb2.CertificateValidationContext(custom_validator_config=validator)
    return secret_pb2.Secret(name=name, validation_context=context)


def _certificate_secret(name: str, certificate: Message, key: Message) -> Message:
    pair = common_pb2.TlsCertificate(certificate_chain=certificate, private_key=key)
    return secret_pb2.Secret(name=name, tls_certificate=pair)


def _inline_source(text: str) -> Message:
    return base_pb2.DataSource(inline_string=text)


def _file(path: str) -> Message:
    return base_pb2.DataSource(filename=path)
