"""Plans for Vault's PKI secrets engines: their requests, and the evaluation of the responses.

Two engines take part. The one at `RootPKIPath` has the root; nothing in it is ever changed once it has one. The one at
`IntermediatePKIPath` has the key that issues leaves, which never leaves it.

Source: the API documentation of Vault's PKI secrets engine; answers as recorded from Vault 1.21.
"""

import logging
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from mesh.identity import certificates
from mesh.identity.certificates import CertificateError, IssuedCertificate
from mesh.identity.spiffe import CaIdentity
from model.errors import RpcError
from model.go.durations import SECOND
from server.certificate_authority.provider import LeafRequest
from server.certificate_authority.settings import Settings
from server.certificate_authority.vault.api import (
    RETRYABLE,
    Plan,
    VaultError,
    VaultRequest,
    VaultResponse,
    send_checked,
    to_error,
)
from server.certificate_authority.vault.chains import path_to_root
from server.certificate_authority.vault.settings import VaultSettings

log = logging.getLogger("lictor.connect.ca")

ROLE = "leaf-cert"
"""The role at which leaves are signed; Consul has the same."""
_NEEDS_POLICY = "the token's policies must allow it, see docs/mesh-reference.md"
_CROSS_SIGNING = (
    "cross-signing needs a policy with `update` and `sudo` on it; with ForceWithoutCrossSigning the root changes"
    " without, and calls of proxies that do not hear of it within seconds fail until they have"
)


class Engine(NamedTuple):
    """A PKI secrets engine: its mount path and its namespace."""

    path: str
    namespace: str

    def request(self, method: str, path: str, body: dict[str, Any] | None = None) -> VaultRequest:
        """Return a request to the engine itself."""
        return VaultRequest(method, f"{self.path}/{path}", body, self.namespace)

    def mount_request(self, method: str, path: str = "", body: dict[str, Any] | None = None) -> VaultRequest:
        """Return a request about its mount."""
        return VaultRequest(method, f"sys/mounts/{self.path}{path}", body, self.namespace)


class Pki:
    """The two engines of a configuration, for the authority of a trust domain."""

    def __init__(self, vault: VaultSettings, settings: Settings, authority: CaIdentity) -> None:
        self.root_engine = Engine(vault.root_pki_path, vault.root_pki_namespace or vault.namespace)
        self.leaf_engine = Engine(vault.intermediate_pki_path, vault.intermediate_pki_namespace or vault.namespace)
        self._settings = settings
        self._authority = authority

    def _names(self, kind: str, tag: str) -> dict[str, Any]:
        cluster = self._authority.trust_domain.partition(".")[0][:8]
        return {
            "common_name": f"{kind}-{tag}.vault.ca.{cluster}.consul",
            "uri_sans": self._authority.uri,
            "exclude_cn_from_sans": True,
        }

    def ensure_root(self, tag: str) -> Plan[list[x509.Certificate]]:
        """Return the root engine's certificates, from the one that signs to the self-signed one, which may be the same.

        The engine and the root are created if they do not exist; `tag` then makes its name unique.
        """
        chain = yield from self.root_chain()
        if not chain:
            yield from self._ensure_mounted(self.root_engine, self._settings.root_ttl)
            key = {"key_type": self._settings.key_type, "key_bits": self._settings.key_bits}
            body = {**self._names("pri", tag), **key, "ttl": _seconds(self._settings.root_ttl)}
            yield from send_checked(self.root_engine.request("POST", "root/generate/internal", body), _NEEDS_POLICY)
            chain = yield from self.root_chain()
        if not chain or chain[-1].subject != chain[-1].issuer:
            raise RpcError(
                f"the PKI engine at {self.root_engine.path} has a certificate without its root: import the whole chain"
            )
        return chain

    def root_chain(self, active: x509.Certificate | None = None) -> Plan[list[x509.Certificate]]:
        """Return the same, without creating anything; [] without a root. Prefers a root with the `active` one's key."""
        request = self.root_engine.request("GET", "cert/ca_chain")
        response = yield request
        if response.status == 404 or response.has_error("no default issuer"):  # No engine, or one without a root.
            return []
        if not response.is_ok:
            raise to_error(request, response, _NEEDS_POLICY)
        text = response.text("ca_chain") or response.text("certificate")
        if not text.strip():  # Before Vault 1.11, a root that the engine has made is only here.
            response = yield self.root_engine.request("GET", "cert/ca")
            text = response.text("certificate")
        return path_to_root(_certificates(text), time.time(), active) if text.strip() else []

    def _ensure_mounted(self, engine: Engine, ttl: int) -> Plan[None]:
        """Ensure that an engine is mounted whose certificates may live for so many nanoseconds."""
        lease = {"max_lease_ttl": f"{_seconds(ttl)}s"}
        mount = yield engine.mount_request("GET")
        if mount.is_ok:
            config = mount.data.get("config")
            if isinstance(config, dict) and config.get("max_lease_ttl") == _seconds(ttl):
                return
            response = yield engine.mount_request("POST", "/tune", lease)
            if not response.is_ok:  # An engine that the operator has set up may stay as it is.
                log.warning("%s", to_error(engine.mount_request("POST", "/tune"), response))
        elif mount.has_error("No secret engine mount") or mount.status == 404:
            body = {"type": "pki", "description": "the mesh's certificates", "config": lease}
            yield from send_checked(engine.mount_request("POST", body=body), _NEEDS_POLICY)
        else:
            raise to_error(engine.mount_request("GET"), mount, _NEEDS_POLICY)

    def request_intermediate(self) -> Plan[str]:
        """Return a request (PEM) for a new key of the engine that issues leaves."""
        yield from self._ensure_mounted(self.leaf_engine, self._settings.intermediate_ttl)
        key = {"key_type": self._settings.key_type, "key_bits": self._settings.key_bits}
        body = {**self._names("sec", "new"), **key}
        response = yield from send_checked(
            self.leaf_engine.request("POST", "intermediate/generate/internal", body), _NEEDS_POLICY
        )
        return response.text("csr")

    def sign_intermediate(self, request: x509.CertificateSigningRequest, now: float) -> Plan[str]:
        """Have the root engine let the holder of a key issue leaves; return the certificate (PEM).

        Only the key of the request is used. `now` is in seconds since the epoch.
        """
        chain = yield from self.root_chain()
        ttl = _seconds(self._settings.intermediate_ttl)
        if chain:
            ttl = min(ttl, int(chain[0].not_valid_after_utc.timestamp() - now))
        body = {
            **self._names("sec", certificates.key_identifier(request).hex()[:7]),
            "csr": request.public_bytes(Encoding.PEM).decode(),
            "ttl": ttl,
            "max_path_length": 0,
        }
        response = yield from send_checked(
            self.root_engine.request("POST", "root/sign-intermediate", body), _NEEDS_POLICY
        )
        return certificates.to_pem(_certificate(response, "certificate"))

    def current_issuer(self) -> Plan[x509.Certificate | None]:
        """Return the certificate with which leaves are issued at present; None without one."""
        request = self.leaf_engine.request("GET", "cert/ca")
        response = yield request
        if response.status >= 500 or response.status in RETRYABLE:
            raise to_error(request, response)
        return (
            _certificate(response, "certificate") if response.is_ok and response.text("certificate").strip() else None
        )

    def import_issuer(self, issuer: x509.Certificate) -> Plan[str]:
        """Import the certificate of a key of the engine's own; return the issuer's ID.

        An engine that has an issuer already goes on with that. Before Vault 1.11 it has only one, the new one at once,
        which has no ID ("").
        """
        body = {"certificate": certificates.to_pem(issuer)}
        response = yield from send_checked(
            self.leaf_engine.request("POST", "intermediate/set-signed", body), _NEEDS_POLICY
        )
        issuer_ids = [*(response.data.get("imported_issuers") or ()), *(response.data.get("existing_issuers") or ())]
        if not issuer_ids:
            return ""
        if (response.data.get("mapping") or {}).get(
            issuer_ids[0]
        ) == "":  # Vault takes a certificate without its key, too.
            yield self.leaf_engine.request("DELETE", f"issuer/{issuer_ids[0]}")
            raise VaultError(f"the PKI engine at {self.leaf_engine.path} lacks the key of its certificate", 404)
        return str(issuer_ids[0])

    def activate_issuer(self, issuer: x509.Certificate) -> Plan[bool]:
        """Issue leaves with a certificate from now on; return False when the engine does not have its key."""
        if (yield from self.current_issuer()) != issuer:
            previous = yield self.leaf_engine.request("GET", "config/issuers")
            try:
                new = yield from self.import_issuer(issuer)
            except VaultError as error:
                if error.status not in (400, 404):
                    raise
                log.warning("requesting a new intermediate certificate: reason=%s", error)
                return False
            old = previous.text("default")
            if new and new != old:
                yield from send_checked(
                    self.leaf_engine.request("POST", "config/issuers", {"default": new}), _NEEDS_POLICY
                )
                yield from self._delete_issuer(old)
        yield from self._write_role()
        return True

    def _delete_issuer(self, issuer: str) -> Plan[None]:
        """Delete an issuer and its key, if it was made for this mesh. Certificates that it issued stay valid."""
        response = yield self.leaf_engine.request("GET", f"issuer/{issuer}")
        try:
            if (
                not response.is_ok
                or certificates.read_identity(_certificate(response, "certificate")) != self._authority
            ):
                return
        except CertificateError:
            return
        yield self.leaf_engine.request("DELETE", f"issuer/{issuer}")
        if response.text("key_id"):
            yield self.leaf_engine.request("DELETE", f"key/{response.text('key_id')}")

    def _write_role(self) -> Plan[None]:
        """Write the role, by which names come from the signing request's parameters alone, never from the CSR."""
        body = {
            "allow_any_name": True,
            "allowed_uri_sans": "spiffe://*",
            "basic_constraints_valid_for_non_ca": True,
            "enforce_hostnames": False,
            "key_type": "any",
            "max_ttl": f"{_seconds(self._settings.leaf_ttl)}s",
            "no_store": True,
            "require_cn": False,
            "use_csr_common_name": False,
            "use_csr_sans": False,
        }
        yield from send_checked(self.leaf_engine.request("POST", f"roles/{ROLE}", body), _NEEDS_POLICY)

    def sign_leaf(self, leaf: LeafRequest) -> Plan[tuple[IssuedCertificate, str]]:
        """Issue a leaf; also return the certificate (PEM) that issued it."""
        names = [str(name.value) for name in leaf.names if isinstance(name, x509.DNSName)]
        addresses = [str(name.value) for name in leaf.names if isinstance(name, x509.IPAddress)]
        body = {
            "csr": leaf.request.public_bytes(Encoding.PEM).decode(),
            "uri_sans": leaf.identity.uri,
            "alt_names": ",".join(names),
            "ip_sans": ",".join(addresses),
            "ttl": int(leaf.ttl),
        }
        response = yield from send_checked(self.leaf_engine.request("POST", f"sign/{ROLE}", body), _NEEDS_POLICY)
        try:
            issued = certificates.parse_issued(response.text("certificate"), leaf.identity)
        except CertificateError as error:
            raise RpcError(f"Vault's answer is of no use: {error}") from None
        return issued, certificates.to_pem(_certificate(response, "issuing_ca"))

    def cross_sign(self, root: str) -> Plan[tuple[str, ...]]:
        """Return certificates (PEM) that lead from another root to this engine's."""
        request = self.root_engine.request("POST", "root/sign-self-issued", {"certificate": root})
        response = yield from send_checked(request, _CROSS_SIGNING)
        chain = yield from self.root_chain()
        intermediates: Sequence[x509.Certificate] = chain[:-1]
        return tuple(map(certificates.to_pem, [_certificate(response, "certificate"), *intermediates]))


def _seconds(duration: int) -> int:
    return duration // SECOND


def _certificates(text: str) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(text.encode("utf-8", "replace"))
    except ValueError:
        raise RpcError("Vault's answer holds no certificates") from None


def _certificate(response: VaultResponse, name: str) -> x509.Certificate:
    return _certificates(response.text(name))[0]
