"""Diagnoses an agent's security: ACLs and its own tokens, TLS, gossip encryption. Pure."""

import enum
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from agent.diagnostics.findings import Finding, Result, shorten
from agent.diagnostics.membership import KEY_PROCEDURE
from mesh.snapshot.settings import CONNECT_FROM_LOCALHOST

TLS_PROCEDURE = "docs/tls.md#turn-on-tls-in-a-running-cluster"
AGENT_USER_DROP_INS = "/etc/systemd/system/lictor-envoy@*.service.d/00-agent-user.conf"
"""The files with which an upgrade of the Debian package lets sidecars keep the agent's user."""


class TokenState(enum.Enum):
    """Whether one of the agent's own tokens is fit for its purpose."""

    SUFFICIENT = enum.auto()
    UNRESTRICTED = enum.auto()
    """It has `acl:write`."""
    NOT_NEEDED = enum.auto()
    """It is not set, and requests without a token have the permissions."""
    MISSING = enum.auto()
    UNKNOWN = enum.auto()
    INSUFFICIENT = enum.auto()
    UNCHECKED = enum.auto()


class AclFacts(NamedTuple):
    """The default policy, and the state of the agent's tokens."""

    default_policy: str = "deny"
    agent_token: TokenState = TokenState.SUFFICIENT
    default_token: TokenState = TokenState.NOT_NEEDED
    dns_token: TokenState = TokenState.SUFFICIENT


class TlsFacts(NamedTuple):
    """The rules of RPC connections that are in force. `missing_name` is a name that this server's certificate lacks."""

    verify_incoming: bool = False
    verify_outgoing: bool = False
    verify_server_hostname: bool = False
    missing_name: str = ""


class SecurityFacts(NamedTuple):
    """The settings of an agent; `acl` is None if ACLs are off.

    `exposed_http` is an address at which other hosts reach the API without TLS.
    `shares_user`: there are `AGENT_USER_DROP_INS`.
    """

    acl: AclFacts | None = None
    tls: TlsFacts = TlsFacts()
    is_encrypted: bool = False
    requires_encryption: bool = True
    exposed_http: str = ""
    allows_script_checks: bool = False
    is_dev: bool = False
    shares_user: bool = False


class LoopbackFacts(NamedTuple):
    """The services whose Pods' transparent proxies connect to 127.0.0.1: by a setting, or as they predate 0.8."""

    configured: Sequence[str] = ()
    outdated: Sequence[str] = ()
    problem: str = ""
    """Why they are unknown."""


def diagnose_loopback(facts: LoopbackFacts, has_leader: bool) -> Iterator[Finding]:
    """Return the findings about Pods whose loopback interface is open to callers."""
    if facts.problem and has_leader:  # Without one, another finding explains the failure.
        text = f"not checked whether any Pod sees its callers as 127.0.0.1: {facts.problem}"
        yield Finding(Result.WARNING, "Pods", text, "If the mesh has Pods, run `lictor check` again.")
    if facts.configured:
        text = f"{CONNECT_FROM_LOCALHOST} is set for {shorten(facts.configured)}: every caller appears as 127.0.0.1"
        advice = "Let the programs listen on their Pods' addresses and remove the setting, or let none trust 127.0.0.1."
        yield Finding(Result.WARNING, "Pods", text, advice)
    if facts.outdated:
        text = f"Pods of {shorten(facts.outdated)} predate lictor 0.8: callers reach their Services' ports on 127.0.0.1"
        advice = f"Replace them. If a program must listen only there, first set {CONNECT_FROM_LOCALHOST} for its proxy."
        yield Finding(Result.WARNING, "Pods", text, advice)


def diagnose_acls(facts: SecurityFacts, node: str, datacenter: str) -> Iterator[Finding]:
    """Return the findings about ACLs, the agent's tokens, and what the API allows."""
    acl = facts.acl
    if acl is None:
        if not facts.is_dev:
            text = "ACLs are off: any client of the API may read and change everything"
            advice = 'Follow docs/acl.md: begin with default_policy = "allow", hand out tokens, and only then deny.'
            yield Finding(Result.WARNING, "ACLs", text, advice)
    elif acl.default_policy != "deny":
        text = "ACLs allow by default: requests without a token may change everything but ACLs"
        advice = 'Once every agent and program has its token, set acl.default_policy = "deny", servers first.'
        yield Finding(Result.WARNING, "ACLs", text, advice)
    else:
        yield Finding(Result.OK, "ACLs", "ACLs deny by default")
    if acl is not None:
        yield _check_agent_token(acl.agent_token, node, datacenter)
        yield from _check_default_token(acl.default_token)
    if facts.allows_script_checks and (acl is None or acl.default_policy != "deny") and not facts.is_dev:
        text = "enable_script_checks lets any client of the API run programs on this host"
        yield Finding(Result.WARNING, "HTTP", text, "Use enable_local_script_checks instead.")
    if facts.exposed_http:
        text = f"the API listens at {facts.exposed_http} without TLS"
        advice = "Set addresses.http to 127.0.0.1 once other hosts use ports.https (docs/tls.md)."
        yield Finding(Result.WARNING, "HTTP", text, advice)
    if facts.shares_user:
        text = "some sidecars run as the agent's user, and can read its tokens and keys"
        advice = (
            "Give the user lictor-envoy access to their sockets and files, remove "
            f"{AGENT_USER_DROP_INS}, run `systemctl daemon-reload`, and restart them."
        )
        yield Finding(Result.WARNING, "sidecars", text, advice)


def _check_agent_token(state: TokenState, node: str, datacenter: str) -> Finding:
    if state is TokenState.SUFFICIENT:
        return Finding(Result.OK, "token", f"the agent token may write the node {node}")
    if state is TokenState.UNCHECKED:
        return Finding(Result.WARNING, "token", "not checked: no server can confirm the agent's tokens")
    result, text = {
        TokenState.UNRESTRICTED: (Result.WARNING, "the agent token has acl:write, so this host may do everything"),
        TokenState.NOT_NEEDED: (Result.WARNING, "the agent has no token, and relies on what anonymous requests may do"),
        TokenState.MISSING: (Result.FAULT, "the agent has no token, so it cannot update the catalog"),
        TokenState.UNKNOWN: (Result.FAULT, "the agent token does not exist: it is mistyped, deleted or expired"),
        TokenState.INSUFFICIENT: (Result.FAULT, f"the agent token may not write the node {node}; is it another's?"),
    }[state]
    advice = (
        f"Create one with `lictor acl token create -node-identity={node}:{datacenter}`, and set it with "
        "`lictor acl set-agent-token agent SECRET` or as acl.tokens.agent."
    )
    return Finding(result, "token", text, advice)


def _check_default_token(state: TokenState) -> Iterator[Finding]:
    advice = "Replace acl.tokens.default, or use `lictor acl set-agent-token default SECRET`."
    if state is TokenState.UNKNOWN:
        yield Finding(Result.FAULT, "token", "the default token does not exist: requests without a token fail", advice)
    elif state is TokenState.UNRESTRICTED:
        text = "the default token has acl:write: requests without a token may do everything"
        yield Finding(Result.WARNING, "token", text, advice)


def diagnose_dns_token(state: TokenState) -> Finding | None:
    """Return the finding if ACLs keep DNS from answering. Without a token that may be intended, so it is a warning."""
    problems = {
        TokenState.MISSING: (Result.WARNING, "it has no token, and ACLs hide services or nodes"),
        TokenState.UNKNOWN: (Result.FAULT, "its token does not exist"),
        TokenState.INSUFFICIENT: (Result.FAULT, "its token may read no services, or no nodes"),
    }
    if state not in problems:
        return None
    advice = (
        "Create one with `lictor acl token create -templated-policy=builtin/dns`, and set it with "
        "`lictor acl set-agent-token dns SECRET` or as acl.tokens.dns."
    )
    return Finding(problems[state][0], "DNS", f"the agent's DNS finds nothing: {problems[state][1]}", advice)


def diagnose_tls(facts: SecurityFacts, is_server: bool) -> Iterator[Finding]:
    """Return the findings about TLS between agents."""
    tls = facts.tls
    if tls.missing_name:
        text = f"this server's certificate is not valid for {tls.missing_name}: agents that verify names refuse it"
        advice = "Create one with `lictor tls cert create -server -dc=DATACENTER`, then `lictor reload`."
        yield Finding(Result.FAULT if tls.verify_server_hostname else Result.WARNING, "TLS", text, advice)
    gaps = []
    if not tls.verify_outgoing:
        gaps.append("verify_outgoing is off: tokens and data travel in clear text")
    elif not tls.verify_server_hostname:
        gaps.append("verify_server_hostname is off: any agent with a certificate can pose as a server")
    if is_server and not tls.verify_incoming:
        gaps.append("verify_incoming is off: anyone who reaches the RPC port can write to the Raft log")
        if not tls.verify_outgoing:
            gaps = ["TLS is off: anyone who reaches the RPC port can read and write everything, despite ACLs"]
    if not gaps and not tls.missing_name:
        text = "RPC and Raft require mutual TLS" if is_server else "calls to servers use TLS"
        yield Finding(Result.OK, "TLS", f"{text}, and the names of servers are verified")
    if not facts.is_dev:
        advice = f"Follow the order in {TLS_PROCEDURE}; another order cuts agents off."
        yield from (Finding(Result.WARNING, "TLS", text, advice) for text in gaps)


def diagnose_encryption(facts: SecurityFacts) -> Iterator[Finding]:
    """Return the finding about gossip encryption."""
    if facts.is_encrypted and facts.requires_encryption:
        yield Finding(Result.OK, "gossip", "gossip is encrypted")
    elif facts.is_encrypted:
        text = "encrypt_verify_incoming or encrypt_verify_outgoing is off: gossip is not always encrypted"
        yield Finding(Result.WARNING, "gossip", text, f"Finish the steps in {KEY_PROCEDURE}.")
    elif not facts.is_dev:
        text = "gossip is not encrypted: anyone who can reach its port can join"
        advice = (
            f"Take a key from `lictor keygen`, and follow the three steps in {KEY_PROCEDURE}. "
            "Adding only `encrypt` cuts the restarted agent off."
        )
        yield Finding(Result.WARNING, "gossip", text, advice)
