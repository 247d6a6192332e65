"""The leader's side of the CA: chooses the provider and the trusted roots, and issues certificates.

Every change is a command, so a later leader continues from the replicated state, whichever provider has the keys.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection, Mapping
from types import MappingProxyType
from typing import Any
from urllib.parse import unquote

import msgspec
from cryptography import x509

from eventloop.change_counter import ChangeCounter
from mesh import naming
from mesh.identity import certificates
from mesh.identity.allowed_names import allowed_names, find_gateway, requested_names
from mesh.identity.certificates import CertificateError, IssuedCertificate
from mesh.naming import AgentIdentity, CaIdentity, GatewayIdentity, Identity, ServerIdentity, ServiceIdentity
from model.commands import CommandType
from model.errors import RootNotGenerated, RpcError
from model.generations import PROMOTE
from model.go.durations import SECOND
from model.go.time import GoTime
from model.kinds import ServiceKind
from model.names import NodeName
from model.namespaces import is_valid_name, stored
from model.structs.connect import CAConfiguration, CALeafRequest, CARequest, CARoot, IndexedCARoots, IssuedCert
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from model.structs.trust import Expiry, TrustExport
from server.certificate_authority import roots
from server.certificate_authority.builtin import NOT_INITIALIZED, ApplyCommand, BuiltinProvider
from server.certificate_authority.limits import SigningLimits
from server.certificate_authority.provider import IssuingRoot, LeafRequest, Provider, SignIntermediate
from server.certificate_authority.providers import (
    BUILTIN,
    PROVIDERS,
    find_renewal_period,
    make_provider,
    provider_state,
    restore_secrets,
)
from server.certificate_authority.settings import DEFAULT_CONFIG, parse_config
from server.state.connect_ca import ConnectCa
from server.state.store import Store

log = logging.getLogger("lictor.connect.ca")

PROPAGATION_DELAY = 5.0
"""Seconds allowed for agents and proxies to receive a new root."""


LeafIdentity = ServiceIdentity | AgentIdentity | GatewayIdentity | ServerIdentity
"""The identities to which leaves are issued."""


class CertificateAuthority:
    """Signs while this server leads. `apply(kind, request)` replicates a command; `store()` returns the state."""

    def __init__(
        self,
        datacenter: str,
        store: Callable[[], Store],
        apply: ApplyCommand,
        uuid: Callable[[], str],
        domain: str = "consul",
        primary: str = "",
        initial_provider: str = BUILTIN,
        initial_config: Mapping[str, Any] = MappingProxyType({}),
        alt_domain: str = "",
        initial_trust: TrustExport | None = None,
    ) -> None:
        self._datacenter = datacenter
        self._primary = primary or datacenter
        self._domain, self._alt_domain = domain, alt_domain
        self._store = store
        self._apply = apply
        self._uuid = uuid
        self.initial_provider = initial_provider
        self._initial_trust = initial_trust
        self.initial_config = initial_config
        """The agent's settings, for a cluster without a CA."""
        self.changes = asyncio.Lock()
        """Held while the roots change: each new one is signed by its predecessor."""
        self.revocation_waits: list[str] = []
        """What `server.leader.root_revocation` is waiting for."""
        self.jwt_key_edits = asyncio.Lock()
        """Held while `server.spiffe.jwt_keys` changes the keys."""
        self._limits = SigningLimits()
        self._last_error: RpcError | None = None
        """The error of the last attempt to create a root."""
        self._current_provider: tuple[tuple[str, str, dict[str, Any] | None], Provider] | None = None
        self.provider_changes = ChangeCounter()
        """Advances when another provider comes into use."""
        self.sign_in_primary: SignIntermediate = _primary_unreachable
        """In a secondary datacenter, has the primary sign an intermediate; set by `server.leader.secondary_ca`."""
        self.is_copy: Callable[[], bool] = lambda: False
        """Whether this cluster is a restored copy, whose original may still use the provider's service."""

    @property
    def is_secondary(self) -> bool:
        """True if the roots are those of another datacenter, which lets this one issue leaves."""
        return self._primary != self._datacenter

    @property
    def trust_domain(self) -> str:
        """The domain of all identities; "" before the CA is set up."""
        config = self._state().config
        return naming.trust_domain_of(config.cluster_id) if config else ""

    @property
    def jwt_issuer(self) -> str:
        """The `iss` of JWT-SVIDs, or "". Raises RpcError."""
        return parse_config(self._require_configuration().config).jwt_issuer

    @property
    def has_credentials(self) -> bool:
        """Whether the provider in use has credentials for `renew_access` to renew."""
        return self._current_provider is not None and self._current_provider[1].name != BUILTIN

    def _state(self) -> ConnectCa:
        return self._store().connect_ca

    async def _change(self, request: CARequest) -> Any:
        return await self._apply(CommandType.CONNECT_CA, request)

    def _provider(self, config: CAConfiguration) -> Provider:
        """Return the provider of a configuration, cached until that changes. Raises RpcError."""
        self._require_usable(config)
        key = config.cluster_id, config.provider, config.config
        if self._current_provider is None or self._current_provider[0] != key:
            return self._use_provider(config, make_provider(config, self._state, self._apply))
        return self._current_provider[1]

    def _require_usable(self, config: CAConfiguration) -> None:
        """Raise RpcError in a copy, which would replace its original's issuer in a provider's service."""
        if config.provider != BUILTIN and self.is_copy():
            raise RpcError(f"a restored copy does not use the CA in {config.provider} until `{PROMOTE}` is run")

    def _use_provider(self, config: CAConfiguration, provider: Provider) -> Provider:
        self._current_provider = (config.cluster_id, config.provider, config.config), provider
        self.provider_changes.advance()
        return provider

    def first_config(self, cluster: str) -> CAConfiguration:
        """Return the initial configuration for a cluster ID, from the agent's settings."""
        settings = {key: value for key, value in self.initial_config.items() if key.lower() != "clusterid"}
        settings.pop("cluster_id", None)
        return CAConfiguration(
            cluster_id=cluster, provider=self.initial_provider, config={**DEFAULT_CONFIG, **settings}
        )

    async def initialize(self) -> None:
        """Set up the CA, if no earlier leader has. Raises RaftError when leadership is lost meanwhile.

        A provider with a remote service is left to `maintain`, as the service may be down. So is a CA that is being
        changed right now, as the change may be waiting for such a service, and one with unusable settings, which must
        not keep the leader from its other tasks. In a secondary datacenter `follow_primary` does it.
        """
        if not self.is_secondary and not self.changes.locked():
            async with self.changes:
                config = await self._ensure_config()
                if config.provider == BUILTIN:
                    with contextlib.suppress(RpcError):
                        await self._ensure_root(config, self._provider(config))

    async def renew_access(self) -> None:
        """Renew the credentials of the provider in use, if they are due. Raises RpcError."""
        if self._current_provider is not None:
            await self._current_provider[1].renew_access()

    def list_expiries(self) -> list[Expiry]:
        """Return the credentials of the provider in use that expire; only a leader knows them."""
        return self._current_provider[1].list_expiries() if self._current_provider is not None else []

    async def maintain(self) -> None:
        """Run due maintenance; called twice a minute while this server leads. Raises RpcError, RaftError."""
        if self._state().config is None:
            return
        if self.is_secondary:
            await self._provider(self._require_configuration()).renew_access()
            return
        async with self.changes:
            config = await self._ensure_config()
            try:
                provider = self._provider(config)
                await provider.renew_access()
                await self._ensure_root(config, provider)
                await self._renew_root(config, provider)
            except RpcError as error:
                self._last_error = error
                raise
            self._last_error = None
            await self._remove_expired_roots(config)

    def _require_configuration(self) -> CAConfiguration:
        config = self._state().config
        if config is None:
            raise RpcError(NOT_INITIALIZED)
        return config

    async def _ensure_config(self) -> CAConfiguration:
        """Return the configuration; while there is no root, the agent's settings replace it."""
        if self._initial_trust is not None and self._state().active_root() is None:
            await self._import_trust(self._initial_trust)
        config = self._state().config
        if config is None or self._state().active_root() is None:
            cluster_id = self.initial_config.get("ClusterID") or self.initial_config.get("cluster_id")
            initial = self.first_config(str((config.cluster_id if config else "") or cluster_id or self._uuid()))
            if config is None or (config.provider, config.config) != (initial.provider, initial.config):
                await self._change(CARequest(op="set-config", config=initial))
            return initial
        return _with_supported_provider(config)

    async def _import_trust(self, trust: TrustExport) -> None:
        """Continue the mesh of an export. The roots come last, so that the next leader repeats what is interrupted."""
        for key, value in (trust.metadata or {}).items():
            entry = SystemMetadataEntry(key=key, value=value)
            await self._apply(CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
        if trust.signing_state is not None:
            await self._change(CARequest(op="set-provider-state", provider_state=trust.signing_state))
        _, index = self._state().list_roots()
        if not await self._change(
            CARequest(op="set-roots-config", index=index, roots=trust.roots, config=trust.config)
        ):
            raise RpcError("the roots were changed at the same time")
        log.info("continuing the mesh of connect.initial_trust_file: trust_domain=%s", self.trust_domain)

    async def _ensure_root(self, config: CAConfiguration, provider: Provider) -> None:
        """Ensure that a root is active, and that its intermediate certificate, if it has one, is renewed in time."""
        active = self._state().active_root()
        if active is None:
            await self._install(config, await provider.ensure_root(None))
            log.info("initialized primary datacenter CA with provider: provider=%s", provider.name)
            return
        if await provider.activate(active):
            issuer = roots.find_issuer(active)
            if issuer is None or not roots.is_renewal_due(issuer, time.time()):
                return
        await self._install(config, await provider.renew_issuer(active))

    async def _renew_root(self, config: CAConfiguration, provider: Provider) -> None:
        """Replace a generated root that is about to end, or that a wrong clock has dated into the future."""
        active, period, now = self._state().active_root(), find_renewal_period(config), time.time()
        if active is not None and period and not active.not_before.unix <= now < active.not_after.unix - period:
            await self._replace_root(config, provider, active)

    async def rotate(self) -> CARoot:
        """Replace the root with one that has a new key, and return it. Raises RpcError, RaftError."""
        async with self.changes:
            config, active = _with_supported_provider(self._require_configuration()), self._state().active_root()
            if not find_renewal_period(config) or parse_config(config.config).private_key:
                raise RootNotGenerated
            if active is None:
                raise RpcError(NOT_INITIALIZED)
            await self._replace_root(config, self._provider(config), active)
            return self._state().active_root() or active

    async def _replace_root(self, config: CAConfiguration, provider: Provider, active: CARoot) -> None:
        assert isinstance(provider, BuiltinProvider)
        can_sign = await provider.activate(active) and not parse_config(config.config).disable_cross_signing
        can_sign = can_sign and active.not_before.unix <= time.time() < active.not_after.unix
        root = await provider.create_successor()
        cross_certificates = await provider.cross_sign(root.certificate) if can_sign else ()
        if not cross_certificates:
            await self._announce(config, root)
        await self._install(config, root, cross_certificates)
        await provider.activate(active)  # It stores the new key in place of the old one.
        await provider.retire(provider.name)
        log.info("replaced the mesh's root: id=%s", self._row(config, root).id)

    async def remove_roots(self, root_ids: Collection[str]) -> None:
        """Stop trusting some roots, but not the active one. Raises RpcError, RaftError."""
        async with self.changes:
            current, index = self._state().list_roots()
            if not await self._change(CARequest(op="set-roots", index=index, roots=roots.revoke(current, root_ids))):
                raise RpcError("the roots were changed at the same time")

    async def _install(
        self, config: CAConfiguration, root: IssuingRoot, cross_certificates: tuple[str, ...] = ()
    ) -> None:
        """Make a root active, together with a configuration. Raises RpcError if another change came first."""
        current, index = self._state().list_roots()
        rows = roots.rotate(current, self._row(config, root, cross_certificates), time.time())
        config = msgspec.structs.replace(config, modify_index=0)
        if roots.comparable(current) == roots.comparable(rows):
            await self._change(CARequest(op="set-config", config=config))
        elif not await self._change(CARequest(op="set-roots-config", index=index, roots=rows, config=config)):
            raise RpcError("could not atomically update roots and config")

    async def _announce(self, config: CAConfiguration, root: IssuingRoot) -> None:
        """Distribute a root that is not cross-signed by its predecessor, before it issues any certificates."""
        current, index = self._state().list_roots()
        row = self._row(config, root)
        announced = msgspec.structs.replace(row, active=False, rotated_out_at=GoTime.from_unix(time.time()))
        rows = [*(other for other in current if other.id != row.id), announced]
        if not await self._change(CARequest(op="set-roots", index=index, roots=rows)):
            raise RpcError("the roots were changed at the same time")
        await asyncio.sleep(PROPAGATION_DELAY)

    def _row(self, config: CAConfiguration, root: IssuingRoot, cross_certificates: tuple[str, ...] = ()) -> CARoot:
        try:
            return roots.make_row(root, config.provider, config.cluster_id, cross_certificates)
        except CertificateError as error:
            raise RpcError(str(error)) from None

    async def _remove_expired_roots(self, config: CAConfiguration) -> None:
        """Remove the roots whose certificates have all expired."""
        current, index = self._state().list_roots()
        remaining = roots.without_expired(current, parse_config(config.config).leaf_ttl / SECOND, time.time())
        if len(remaining) < len(current):
            await self._change(CARequest(op="set-roots", index=index, roots=remaining))

    async def configure(self, new_config: CAConfiguration) -> None:
        """Change the configuration; a different key, root or provider rotates the root. Raises RpcError."""
        async with self.changes:
            old = self._require_configuration()
            if new_config.provider not in PROVIDERS:
                raise RpcError(f'could not initialize provider: unknown CA provider "{new_config.provider}"')
            self._require_usable(new_config)
            try:
                config = msgspec.structs.replace(
                    new_config,
                    cluster_id=old.cluster_id,
                    config=restore_secrets(new_config, old),
                    state=provider_state(new_config.config),
                    modify_index=0,
                )
                provider = make_provider(config, self._state, self._apply)
            except RpcError as error:
                raise error.prefixed("error configuring provider: ") from None
            if (config.provider, config.config) == (old.provider, old.config):
                # A stored flag would also force the next change of a client that edits what it has read.
                config = msgspec.structs.replace(config, force_without_cross_signing=old.force_without_cross_signing)
            previous = self._previous_provider(old)
            if self.is_secondary:
                await self._configure_secondary(config, provider, previous)
            else:
                await self._configure_primary(config, provider, previous, new_config.force_without_cross_signing)
            self._use_provider(config, provider)
            if previous is not None:
                await previous.retire(provider.name)

    def _previous_provider(self, config: CAConfiguration) -> Provider | None:
        """Return the provider that is being replaced; None if it cannot be used, as after a restore."""
        try:
            return self._provider(config)
        except RpcError as error:
            log.warning("cannot use the current configuration of the CA: error=%s", error)
            return None

    async def _configure_primary(
        self, config: CAConfiguration, provider: Provider, previous: Provider | None, is_forced: bool
    ) -> None:
        active = self._state().active_root()
        root = await provider.ensure_root(active)
        if active is None or active.root_cert.strip() == root.certificate.strip():
            await self._install(config, root)
            return
        row = self._row(config, root)
        if not row.not_before.unix <= time.time() < row.not_after.unix:
            validity = f"from {row.not_before.rfc3339()} until {row.not_after.rfc3339()}"
            raise RpcError(f"the new root is not valid now, only {validity}. Nothing was changed")
        cross_certificates: tuple[str, ...] = ()
        if not is_forced:
            if previous is None or not await previous.activate(active):
                raise RpcError("the current root cannot sign the next one: change it with ForceWithoutCrossSigning")
            cross_certificates = await previous.cross_sign(root.certificate)
        if not cross_certificates or not certificates.is_chain_to(cross_certificates, active.root_cert):
            cross_certificates = ()  # The provider's root may have been replaced externally.
            await self._announce(config, root)
        await self._install(config, root, cross_certificates)
        log.info("CA rotated to new root under provider: provider=%s", provider.name)

    async def _configure_secondary(
        self, config: CAConfiguration, provider: Provider, previous: Provider | None
    ) -> None:
        active = self._state().active_root()
        current, _ = self._state().list_roots()
        issuer = None if active is None else roots.find_issuer(active)
        has_same_key = issuer is not None and previous is not None and previous.key_location == provider.key_location
        # Activating also tries the new credentials.
        if active is not None and not (has_same_key and await provider.activate(active)):
            await self._follow_roots(config, current, await self._new_intermediate(provider, active))
        else:
            await self._follow_roots(config, current, _pem(issuer))

    async def follow_primary(self, reply: IndexedCARoots) -> str:
        """In a secondary datacenter: trust the roots of the primary one, and issue leaves under its active root.

        Returns the ID of that root. Call at least once a minute, so that the intermediate certificate is renewed in
        time. Raises RpcError, RaftError.
        """
        active = next((root for root in reply.roots or () if root.id == reply.active_root_id), None)
        if active is None or not reply.trust_domain:
            raise RpcError("the primary datacenter has no certificate authority yet")
        async with self.changes:
            cluster = reply.trust_domain.partition(".")[0]
            config = _with_supported_provider(self._state().config or self.first_config(cluster))
            config = msgspec.structs.replace(config, cluster_id=cluster, modify_index=0)
            try:
                issuer = await self._ensure_intermediate(active, self._provider(config))
            except RpcError:
                await self._add_roots(reply.roots or [])  # Callers from there may already present their certificates.
                raise
            await self._follow_roots(config, self._with_former_roots(config, reply.roots or []), issuer)
        return active.id

    def _with_former_roots(self, config: CAConfiguration, primary_roots: list[CARoot]) -> list[CARoot]:
        """Add this datacenter's roots of another trust domain, for as long as agents may have their certificates."""
        ids, now = {root.id for root in primary_roots}, time.time()
        own = [root for root in self._state().list_roots()[0] if root.id not in ids]
        former = roots.retire_former(own, config.cluster_id, now)
        return [*primary_roots, *roots.without_expired(former, parse_config(config.config).leaf_ttl / SECOND, now)]

    async def _ensure_intermediate(self, active: CARoot, provider: Provider) -> str:
        """Return the intermediate certificate (PEM) that issues leaves under the primary's active root."""
        own_root = self._state().active_root()
        if own_root is not None and own_root.root_cert == active.root_cert and await provider.activate(own_root):
            issuer = roots.find_issuer(own_root)
            if issuer is not None and not roots.is_renewal_due(issuer, time.time()):
                return _pem(issuer)
        return await self._new_intermediate(provider, active)

    async def _add_roots(self, primary_roots: list[CARoot]) -> None:
        """Trust more roots, while leaves are issued as before."""
        current, index = self._state().list_roots()
        ids = {root.id for root in current}
        new = [msgspec.structs.replace(root, active=False) for root in primary_roots if root.id not in ids]
        if current and new:
            await self._change(CARequest(op="set-roots", index=index, roots=[*current, *new]))

    async def _new_intermediate(self, provider: Provider, root: CARoot) -> str:
        try:
            pem = await provider.obtain_intermediate(root, self.sign_in_primary)
        except CertificateError as error:
            raise RpcError(str(error)) from None
        log.info("received new intermediate certificate from primary datacenter")
        return pem

    async def _follow_roots(self, config: CAConfiguration, primary_roots: list[CARoot], issuer: str) -> None:
        """Replace the local roots with the primary datacenter's, together with a configuration, if they differ."""
        current, index = self._state().list_roots()
        rows = [roots.with_issuer(root, issuer) if root.active else root for root in primary_roots]
        if roots.comparable(current) != roots.comparable(rows):
            request = CARequest(op="set-roots-config", index=index, roots=rows, config=config)
            if not await self._change(request):
                raise RpcError("the roots were changed at the same time")
            log.info("updated root certificates from primary datacenter")
        elif config != msgspec.structs.replace(self._require_configuration(), modify_index=0):
            await self._change(CARequest(op="set-config", config=config))

    async def sign(
        self,
        csr: str,
        check: Callable[[LeafIdentity], None],
        any_trust_domain: bool = False,
        account: str = "",
    ) -> IssuedCert:
        """Issue a leaf for a CSR. Raises RpcError with the reason.

        `check` raises RpcError if the caller may not have a certificate for an identity. Only the CSR's key, its
        identity, and those of its names that the identity may have are used. With `any_trust_domain` the CSR may name
        any trust domain; the certificate is still issued for ours. `account` is that of the caller's token, which the
        certificate names after the identity.
        """
        settings = parse_config(self._require_configuration().config)
        try:
            request, identity = certificates.load_request(csr)
        except CertificateError as error:
            raise RpcError(str(error)) from None
        if not isinstance(identity, LeafIdentity):
            raise RpcError("SPIFFE ID in CSR must be a service or agent ID")
        if identity.trust_domain != self.trust_domain.lower():
            if not any_trust_domain:
                raise RpcError(
                    f'SPIFFE ID in CSR from a different trust domain: "{identity.trust_domain}", '
                    f'we are "{self.trust_domain}"'
                )
            identity = identity._replace(trust_domain=self.trust_domain)
        if identity.datacenter != self._datacenter:
            raise RpcError(
                f'SPIFFE ID in CSR from a different datacenter: "{identity.datacenter}", we are "{self._datacenter}"'
            )
        namespace = stored(identity.namespace) if isinstance(identity, ServiceIdentity) else ""
        if namespace and not (self._store().namespaces.enabled and is_valid_name(namespace)):
            raise RpcError(f'SPIFFE ID in CSR from an unknown namespace: "{namespace}"')
        if isinstance(identity, ServiceIdentity) and "/" in identity.service:
            raise RpcError(f"SPIFFE ID is not in the expected format: {unquote(identity.uri)}")
        check(identity)
        self._store().namespaces.require_writable(namespace)
        await self._limits.acquire_rate(settings.csr_per_second)  # Unauthorized callers must not use up the limit.
        names = self._certificate_names(request, identity)
        if account_uri := naming.token_account_uri(account):
            names = [x509.UniformResourceIdentifier(account_uri), *names]
        async with self._limits.slot(settings.csr_at_once):
            issued, chain = await self._issue(request, identity, names, settings.leaf_ttl / SECOND)
        await self._apply(CommandType.CA_LEAF, CALeafRequest(op="increment-index"))
        modified = self._store().indexes.get("connect-ca-leaf-certs")
        certificate = IssuedCert(
            account_uri=account_uri,
            serial_number=issued.serial,
            cert_pem=chain,
            valid_after=GoTime.from_unix(issued.valid_after),
            valid_before=GoTime.from_unix(issued.valid_before),
            create_index=modified,
            modify_index=modified,
        )
        if isinstance(identity, ServiceIdentity):
            return msgspec.structs.replace(
                certificate, service=identity.service, service_uri=identity.uri, namespace=namespace
            )
        if isinstance(identity, GatewayIdentity):
            return msgspec.structs.replace(certificate, kind=ServiceKind.MESH_GATEWAY, kind_uri=identity.uri)
        if isinstance(identity, ServerIdentity):
            return msgspec.structs.replace(certificate, server_uri=identity.uri)
        return msgspec.structs.replace(certificate, agent=identity.node, agent_uri=identity.uri)

    async def _issue(
        self, request: x509.CertificateSigningRequest, identity: Identity, names: list[x509.GeneralName], ttl: float
    ) -> tuple[IssuedCertificate, str]:
        """Have a leaf signed; return it, and its chain (PEM), which leads to the root and to the previous root."""
        provider, root = self._provider(self._require_configuration()), self._state().active_root()
        if root is None or not await provider.activate(root):
            raise self._last_error.prefixed(f"{NOT_INITIALIZED}: ") if self._last_error else RpcError(NOT_INITIALIZED)
        root_certificate = certificates.load_certificate(root.root_cert)
        issuer = roots.find_issuer(root) or root_certificate
        _require_unexpired(root_certificate, "root")
        _require_unexpired(issuer, "intermediate")
        ttl = min(ttl, issuer.not_valid_after_utc.timestamp() - time.time())
        issued, issuer_pem = await provider.sign_leaf(LeafRequest(request, identity, names, ttl))
        intermediates = [issuer_pem, *(root.intermediate_certs or ())] if issuer_pem else root.intermediate_certs or ()
        leaf = certificates.load_certificate(issued.pem)
        return issued, issued.pem + "".join(certificates.issuer_chain(leaf.issuer, intermediates))

    async def sign_intermediate(self, csr: str) -> str:
        """Let another datacenter issue leaves under the active root; return its certificate (PEM).

        Raises RpcError with the reason.
        """
        if self.is_secondary:
            raise RpcError("only the primary datacenter signs intermediate certificates")
        config = self._require_configuration()
        try:
            request, identity = certificates.load_request(csr)
        except CertificateError as error:
            raise RpcError(str(error)) from None
        if not isinstance(identity, CaIdentity) or identity.trust_domain != self.trust_domain.lower():
            raise RpcError(f"the CSR is for {identity.uri}, not for the authority of {self.trust_domain}")
        return await self._provider(config).sign_intermediate(request)

    def _certificate_names(
        self, request: x509.CertificateSigningRequest, identity: LeafIdentity
    ) -> list[x509.GeneralName]:
        """Return the DNS names and addresses of a certificate."""
        store = self._store()
        dns_names, addresses = requested_names(request)
        if not dns_names and not addresses:
            return []
        if isinstance(identity, AgentIdentity):
            nodes, _ = store.catalog.list_nodes(None)
            own_addresses = {node.address for node in nodes if NodeName(node.node) == NodeName(identity.node)}
            other_addresses = {node.address for node in nodes if node.address not in own_addresses}
            names = allowed_names(identity, dns_names, addresses, self._domain, other_addresses.__contains__)
        else:
            gateway = (
                find_gateway(store.config_entries.lookup(), identity) if isinstance(identity, ServiceIdentity) else None
            )
            names = allowed_names(
                identity, dns_names, addresses, self._domain, gateway=gateway, alt_domain=self._alt_domain
            )
        dropped = len(set(dns_names)) + len(set(addresses)) - len(names)
        if dropped > 0:
            log.warning(
                "dropped DNS names that an identity may not have from its certificate: names=%d identity=%s",
                dropped,
                identity.uri,
            )
        return names


def _with_supported_provider(config: CAConfiguration) -> CAConfiguration:
    """Return a usable configuration: Consul may have used a provider that does not exist here."""
    if config.provider in PROVIDERS:
        return config
    log.warning("unknown CA provider, using the built-in one: provider=%s", config.provider)
    return msgspec.structs.replace(config, provider=BUILTIN, config=dict(DEFAULT_CONFIG), state=None)


async def _primary_unreachable(csr: str) -> str:
    raise RpcError("the primary datacenter has not been reached yet")


def _pem(certificate: x509.Certificate | None) -> str:
    return "" if certificate is None else certificates.to_pem(certificate)


def _require_unexpired(certificate: x509.Certificate, role: str) -> None:
    end = certificate.not_valid_after_utc
    if end.timestamp() <= time.time():
        raise RpcError(f"{role} expired: certificate expired, expiration date: {end:%Y-%m-%d %H:%M:%S} +0000 UTC")
