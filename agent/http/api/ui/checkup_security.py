"""Collects the facts about an agent's tokens, TLS and certificates for `agent.http.api.ui.checkup`."""

import asyncio
import ipaddress
import time
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from agent.config.settings import Config
from agent.diagnostics.security import AGENT_USER_DROP_INS, AclFacts, Certificate, SecurityFacts, TlsFacts, TokenState
from agent.http.context import AgentContext
from agent.security.tls_contexts import is_certificate_valid_for
from mesh.identity.certificates import load_certificate
from model.acl.authorizer import Authorizer
from model.errors import ACLNotFound, RpcError
from model.go.errors import format_address, go_text
from model.structs.catalog_rpc import DCSpecificRequest
from rpc.security import TlsRules

TOKEN_TIMEOUT = 4.0
"""Timeout for resolving a token or reading the roots, in seconds."""
_NEW_ROOT = "Replace the root: give `lictor connect ca set-config` a new PrivateKey."
_NEW_CA = "Add a new CA to this file on all agents (`lictor tls ca create`), then replace their certificates."


async def collect_security(agent: AgentContext, has_leader: bool) -> SecurityFacts:
    """Return the settings that are in force. Without a leader, the tokens stay unchecked."""
    config, rules = agent.config, agent.security.rules
    cert_file = config.tls.internal_rpc.cert_file
    lacks_name = config.server and cert_file and await asyncio.to_thread(_lacks_name, cert_file, rules.server_name)
    exposed = [address for address in config.http_addrs if config.ports.http > 0 and not _is_local(address)]
    return SecurityFacts(
        acl=await _collect_acl(agent, has_leader) if config.acl.enabled else None,
        tls=TlsFacts(
            rules.verify_incoming,
            rules.dial is not None,
            rules.verify_server_hostname,
            rules.server_name if lacks_name else "",
        ),
        is_encrypted=config.gossip.is_encrypted,
        requires_encryption=config.gossip.lan.verify_incoming and config.gossip.lan.verify_outgoing,
        exposed_http=format_address(exposed[0], config.ports.http) if exposed else "",
        allows_script_checks=config.enable_script_checks,
        is_dev=config.dev,
        shares_user=await asyncio.to_thread(lambda: any(Path("/").glob(AGENT_USER_DROP_INS[1:]))),
    )


def _lacks_name(cert_file: str, name: str) -> bool:
    return not _read_certificate(cert_file).problem and not is_certificate_valid_for(cert_file, name)


def _is_local(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return address.startswith("unix://")


async def _collect_acl(agent: AgentContext, has_leader: bool) -> AclFacts:
    config, tokens = agent.config, agent.tokens
    if not has_leader:
        return AclFacts(config.acl.default_policy, *[TokenState.UNCHECKED] * 3)

    def may_look_up(authz: Authorizer) -> bool:
        return authz.allowed_some_anywhere("service", "read") and authz.allowed_some_anywhere("node", "read")

    own, default, dns = await asyncio.gather(
        check_token(agent, tokens.agent, lambda authz: authz.allowed("node", "write", config.node_name)),
        check_token(agent, tokens.default, lambda authz: True),
        check_token(agent, tokens.dns, may_look_up),
    )
    if dns is TokenState.INSUFFICIENT and tokens.dns == tokens.default:  # It was not necessarily meant for DNS.
        dns = TokenState.MISSING
    return AclFacts(config.acl.default_policy, own, default, dns)


async def check_token(agent: AgentContext, secret: str, is_sufficient: Callable[[Authorizer], bool]) -> TokenState:
    """Return whether a token exists and has the permissions for its purpose."""
    try:
        async with asyncio.timeout(TOKEN_TIMEOUT):
            authz = await agent.access.authorizer(secret)
    except ACLNotFound:
        return TokenState.UNKNOWN
    except (RpcError, TimeoutError):
        return TokenState.UNCHECKED
    if not is_sufficient(authz):
        return TokenState.INSUFFICIENT if secret else TokenState.MISSING
    if not secret:
        return TokenState.NOT_NEEDED
    return TokenState.UNRESTRICTED if authz.allowed("acl", "write") else TokenState.SUFFICIENT


def read_certificates(config: Config, rules: TlsRules) -> list[Certificate]:
    """Read the expiry times of this agent's certificates and CAs. Blocks."""
    interfaces = config.tls.internal_rpc, config.tls.https, config.tls.grpc
    own = {item.cert_file: _read_certificate(item.cert_file) for item in interfaces if item.cert_file}
    authorities = {item.ca_file: _read_certificate(item.ca_file, is_ca=True) for item in interfaces if item.ca_file}
    certificates = [*own.values(), *authorities.values()]
    file, expiry = own.get(config.tls.internal_rpc.cert_file), rules.certificate_expiry
    if file is None and expiry:
        advice = "The agent renews it automatically; its log says why that fails."
        certificates.append(Certificate("the automatic certificate", expiry, advice=advice, renew_before=0.0))
    elif file is not None and 0 < expiry < file.not_after:
        advice = f"{file.name} has a newer one: `lictor reload`"
        certificates.append(Certificate("the certificate in use", expiry, advice=advice))
    return certificates


def _read_certificate(path: str, is_ca: bool = False) -> Certificate:
    """Read the first certificate of a chain, or the CA that lasts longest: a file has several during a rotation."""
    try:
        chain = x509.load_pem_x509_certificates(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        problem = go_text(error) if isinstance(error, OSError) else "it is not a certificate"
        return Certificate(path, 0.0, problem, "Restore the file: the agent cannot reload or restart without it.")
    if is_ca:
        return _describe(path, max(chain, key=lambda item: item.not_valid_after_utc))._replace(advice=_NEW_CA)
    return _describe(path, chain[0])


def _describe(name: str, certificate: x509.Certificate) -> Certificate:
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return Certificate(name, end, not_before=begin)


async def find_invalid_authorities(agent: AgentContext) -> list[Certificate]:
    """Return the certificates of the mesh's active CA that are not valid now; none if no server responds."""
    try:
        async with asyncio.timeout(TOKEN_TIMEOUT):
            args = DCSpecificRequest(datacenter=agent.config.datacenter, allow_stale=True)
            roots = (await agent.delegate.call("ConnectCA.Roots", args)).roots or ()
    except (RpcError, TimeoutError):
        return []
    now, invalid = time.time(), []
    for root in (root for root in roots if root.active):
        own = _describe("the mesh's root certificate", load_certificate(root.root_cert))
        if not own.not_before <= now <= own.not_after:
            invalid.append(own)
        for pem in root.intermediate_certs or ():  # Those that have expired may have been replaced.
            intermediate = _describe("an intermediate certificate of the mesh", load_certificate(pem))
            if now < intermediate.not_before:
                invalid.append(intermediate)
    return [item._replace(advice=_NEW_ROOT) for item in invalid]
