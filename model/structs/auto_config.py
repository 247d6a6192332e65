"""The auto-config request of an unconfigured client agent, identified by a JWT, and its response.

Source: the notes on the RPC protocol; both are encoded as Protocol Buffers messages in a raw string.
"""

from typing import Annotated

from model.codec.protobuf import Message
from model.codec.wire import Name, Wire
from model.structs.connect import CARoot, IndexedCARoots, IssuedCert


class AutoConfigRequest(Wire, frozen=True):
    """Arguments of `AutoConfig.InitialConfiguration`. `consul_token` is the agent's current token, if any."""

    consul_token: str = ""
    csr: Annotated[str, Name("CSR")] = ""
    datacenter: str = ""
    jwt: Annotated[str, Name("JWT")] = ""
    node: str = ""
    partition: str = ""
    segment: str = ""
    no_gossip: bool = False


class AutoConfigTokens(Wire, frozen=True):
    """The tokens of the agent."""

    agent: str = ""
    default: str = ""


class AutoConfigAcl(Wire, frozen=True):
    """Settings of access control; times as strings, such as "30s"."""

    default_policy: str = ""
    down_policy: str = ""
    enable_key_list_policy: bool = False
    enable_token_persistence: bool = False
    enabled: bool = False
    policy_ttl: str = ""
    role_ttl: str = ""
    token_ttl: str = ""
    tokens: AutoConfigTokens | None = None


class AutoConfigEncryption(Wire, frozen=True):
    """Encryption of gossip; the key in base64."""

    key: str = ""
    verify_incoming: bool = False
    verify_outgoing: bool = False


class AutoConfigGossip(Wire, frozen=True):
    """The encryption and the addresses of the datacenter's gossip pool."""

    encryption: AutoConfigEncryption | None = None
    retry_join: list[str] | None = None


class AutoConfigTls(Wire, frozen=True):
    """TLS between agents and servers."""

    cipher_suites: str = ""
    min_version: str = ""
    verify_outgoing: bool = False
    verify_server_hostname: bool = False


class AutoConfigSettings(Wire, frozen=True):
    """The servers' settings for the agent; the agent's own settings take precedence."""

    acl: AutoConfigAcl | None = None
    datacenter: str = ""
    gossip: AutoConfigGossip | None = None
    node_name: str = ""
    primary_datacenter: str = ""
    tls: AutoConfigTls | None = None


class AutoConfigResponse(Wire, frozen=True):
    """Reply of `AutoConfig.InitialConfiguration`: settings, the agent's certificate and the trusted roots.

    `extra_ca_certificates` (PEM) verify servers whose certificates do not come from the mesh's CA.
    """

    ca_roots: IndexedCARoots | None = None
    certificate: IssuedCert | None = None
    config: AutoConfigSettings | None = None
    extra_ca_certificates: list[str] | None = None


_ACL = Message(
    AutoConfigAcl,
    enabled=1,
    policy_ttl=2,
    role_ttl=3,
    token_ttl=4,
    down_policy=5,
    default_policy=6,
    enable_key_list_policy=7,
    tokens=(8, Message(AutoConfigTokens, default=4, agent=5)),
    enable_token_persistence=10,
)
_ENCRYPTION = Message(AutoConfigEncryption, key=1, verify_incoming=2, verify_outgoing=3)
_SETTINGS = Message(
    AutoConfigSettings,
    datacenter=1,
    primary_datacenter=2,
    node_name=3,
    acl=(5, _ACL),
    gossip=(7, Message(AutoConfigGossip, encryption=(1, _ENCRYPTION), retry_join=2)),
    tls=(8, Message(AutoConfigTls, verify_outgoing=1, verify_server_hostname=2, cipher_suites=3, min_version=4)),
)
_ROOT = Message(
    CARoot,
    id=1,
    name=2,
    serial_number=3,
    signing_key_id=4,
    external_trust_domain=5,
    not_before=6,
    not_after=7,
    root_cert=8,
    intermediate_certs=9,
    active=12,
    private_key_type=14,
    private_key_bits=15,
)
_CERTIFICATE = Message(IssuedCert, serial_number=1, cert_pem=2, agent=6, agent_uri=7, valid_after=8, valid_before=9)
_REQUEST = Message(
    AutoConfigRequest, datacenter=1, node=2, segment=4, jwt=5, consul_token=6, csr=7, partition=8, no_gossip=1000
)
_RESPONSE = Message(
    AutoConfigResponse,
    config=(1, _SETTINGS),
    ca_roots=(2, Message(IndexedCARoots, active_root_id=1, trust_domain=2, roots=(3, _ROOT))),
    certificate=(3, _CERTIFICATE),
    extra_ca_certificates=4,
)

AutoConfigRequest.WIRE_FORM = _REQUEST.encode, lambda value: _REQUEST.decode_raw_string(value or "")
AutoConfigResponse.WIRE_FORM = _RESPONSE.encode, lambda value: _RESPONSE.decode_raw_string(value or "")
