"""`tls ca create` and `tls cert create`: certificates for agents and HTTPS."""

import re
import time
from pathlib import Path

from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.output_files import create_files
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, Role, create_authority, issue_certificate
from mesh.identity.certificates import CertificateError
from model.go.errors import go_text

MAX_FILE = 1 << 20


def create_ca(flags: Flags) -> int:
    """Create a CA in the working directory."""
    problem = _check_flags(flags)
    if problem:
        return fail(problem)
    domain = flags["domain"].removesuffix(".")  # Only file names keep the dot.
    constraints: tuple[str, ...] = ()
    if flags["name-constraint"]:
        constraints = tuple(dict.fromkeys((*_read_names(flags, "additional-name-constraint"), domain, "localhost")))
    elif flags["additional-name-constraint"]:
        return fail("-additional-name-constraint has no effect without -name-constraint")
    certificate, key = Path(f"{flags['domain']}-agent-ca.pem"), Path(f"{flags['domain']}-agent-ca-key.pem")
    for path in (certificate, key):
        if path.exists():
            return fail(f"{path} already exists.")
    try:
        pair = create_authority(
            time.time(), flags["days"], domain, flags["common-name"], flags["cluster-id"], constraints
        )
    except CertificateError as error:
        return fail(f"Error creating the CA: {error}")
    return _save_pair(pair, certificate, key)


def create_certificate(flags: Flags) -> int:
    """Create a certificate for a server, a client agent or the CLI in the working directory."""
    problem = _check_flags(flags)
    if problem:
        return fail(problem)
    roles: list[Role] = ["server", "client", "cli"]
    selected = [role for role in roles if flags[role]]
    if len(selected) != 1:
        return fail("Please provide either -server, -client, or -cli")
    role = selected[0]
    if flags["node"] and role != "server":
        return fail("-node requires -server")
    datacenter, domain = flags["dc"], flags["domain"]
    authority = flags["ca"].replace("#DOMAIN#", domain)
    authority_key = flags["key"].replace("#DOMAIN#", domain)
    try:
        signer = CertificateAndKey(_read_pem(authority), _read_pem(authority_key))
    except (OSError, ValueError) as error:
        return fail(f"Error reading CA: {go_text(error)}")
    certificate_request = CertificateSpec(
        role,
        datacenter,
        domain.removesuffix("."),
        flags["node"],
        _read_names(flags, "additional-dnsname"),
        _read_names(flags, "additional-ipaddress"),
        flags["days"],
    )
    if role == "server":
        print(
            "==> WARNING: Server Certificates grants authority to become a\n"
            "    server and access all state in the cluster including root keys\n"
            "    and all ACL tokens. Do not distribute them to production hosts\n"
            "    that are not server nodes. Store them as securely as CA keys."
        )
    print(f"==> Using {authority} and {authority_key}")
    try:
        pair = issue_certificate(signer, certificate_request, time.time())
    except CertificateError as error:
        return fail(f"Error creating the certificate: {error}")
    number = 0
    while True:
        certificate = Path(f"{datacenter}-{role}-{domain}-{number}.pem")
        key = Path(f"{datacenter}-{role}-{domain}-{number}-key.pem")
        if not certificate.exists() and not key.exists():
            return _save_pair(pair, certificate, key)
        number += 1


def _check_flags(flags: Flags) -> str:
    """Return an error in the arguments, or in names that become part of file names."""
    if flags.arguments:
        return f"Unexpected argument: {flags.arguments[0]}"
    for name in ("domain", "dc"):
        text = flags[name].removesuffix(".") if name == "domain" else flags.values.get(name)
        if text is not None and not re.fullmatch(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*", text):
            return f"-{name}={flags[name]}: it must consist of letters, digits, - and _, separated by dots"
    return ""


def _read_names(flags: Flags, flag: str) -> tuple[str, ...]:
    """Return a flag's values without surrounding spaces, and without the empty ones that unset variables leave."""
    return tuple(filter(None, map(str.strip, flags[flag])))


def _read_pem(path: str) -> str:
    with open(path, "rb") as file:
        return file.read(MAX_FILE).decode("ascii", "ignore")  # Any text may surround the PEM blocks.


def _save_pair(pair: CertificateAndKey, certificate: Path, key: Path) -> int:
    """Write both files, the key readable only by its owner; existing files are never overwritten."""
    try:
        create_files({certificate: (pair.certificate.encode(), 0o644), key: (pair.key.encode(), 0o600)})
    except OSError as error:
        return fail(f"Error writing {certificate} and {key}: {go_text(error)}")
    print(f"==> Saved {certificate}\n==> Saved {key}")
    return 0
