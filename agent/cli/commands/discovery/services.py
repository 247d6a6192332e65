"""`services list`, `services register` and `services deregister`."""

import os
import re
import sys
import time
from typing import Any

from agent.cli.client import advise_allowance, create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, print_json, print_table
from agent.cli.style import paint_status
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.services.native import GRPC_NATIVE
from model.go.durations import SECOND, format_duration
from model.go.errors import format_address
from model.go.text import go_quote
from model.kinds import CHECK_STATUSES, CRITICAL, PASSING, SLEEPING, EntryKind
from model.namespaces import ANY_NAMESPACE

_REFUSED_WITH_FILES = (
    *("name", "check-http", "check-interval", "check-tcp", "check-ttl"),
    *("grpc-native", "protocol", "sidecar", "upstream", "identity-unit", "identity-user"),
)
_IGNORED_WITH_FILES = ("address", "id", "kind", "meta", "port", "socket", "tag", "tagged-address")
"""The other flags that describe a service. Consul accepts them beside files."""
DEFAULT_INTERVAL = 10 * SECOND
PROTOCOLS = ("tcp", "http", "http2", "grpc")
ALLOWANCE_TIMEOUT = 35.0
"""Seconds until an agent sees a change of a token: the default of `acl.token_ttl`, and a margin."""
MAX_PORT = 65535
MAX_REASON = 100
"""Maximum characters of a check's output to show."""
_FORM = 'A service is defined by {"service": {"name": ...}}'
_LABEL = re.compile(r"[0-9A-Za-z-]{1,63}")
"""A name that fits into a DNS name."""


def _read_definitions(paths: list[str]) -> list[dict[str, Any]]:
    """Read the services defined in files and directories, as an agent does. Raises CommandError."""
    from agent.config.load import read_services
    from agent.config.settings import ConfigError

    definitions: list[dict[str, Any]] = []
    for name in paths:
        if not os.path.exists(name) and not name.endswith((".json", ".hcl")):
            raise CommandError(f"Error: there is no file {name}. To specify a service: -id={name} or -name={name}")
        is_config = os.path.isdir(name) or name.endswith((".json", ".hcl"))
        try:
            services = read_services([("config-file", name)], "" if is_config else "hcl")
        except ConfigError as error:
            hint = f"\n{_FORM}" if "invalid config key name\n" in str(error) else ""
            raise CommandError(f"Error: {str(error).rstrip()}{hint}") from None
        if not services:  # Not an error, as in Consul: scripts pass whole directories of configuration files.
            print(f"{name} defines no service. {_FORM}", file=sys.stderr)
        definitions.extend(services)
    return definitions


def _definition_from_flags(flags: Flags) -> dict[str, Any]:
    body: dict[str, Any] = {
        "Name": flags["name"],
        "ID": flags["id"],
        "Kind": flags["kind"],
        "Address": flags["address"],
        "Port": flags["port"],
        "SocketPath": flags["socket"],
        "Tags": flags["tag"],
    }
    body["Meta"] = flags["meta"]
    body["TaggedAddresses"] = {
        name: _parse_tagged_address(name, address) for name, address in flags["tagged-address"].items()
    }
    body["Checks"] = _checks_from_flags(flags)
    if flags["identity-user"] is not None or flags["identity-unit"] is not None:
        body["Identity"] = {"User": flags["identity-user"], "Unit": flags["identity-unit"]}
    if flags["grpc-native"]:
        if other := next((name for name in ("sidecar", "upstream", "socket", "kind") if flags[name]), ""):
            raise CommandError(f"Error: -grpc-native cannot be combined with -{other}: the program dials xds:///NAME")
        if flags["protocol"] == "http":
            raise CommandError("Error: -grpc-native cannot be combined with -protocol=http, which is HTTP/1")
        body |= {"Meta": {**flags["meta"], GRPC_NATIVE: "true"}, "Connect": {"Native": bool(flags["port"])}}
    if flags["sidecar"] or flags["upstream"]:
        body["Connect"] = {"SidecarService": _sidecar_from_flags(flags)}
    return {key: value for key, value in body.items() if value}


def _checks_from_flags(flags: Flags) -> list[dict[str, str]]:
    """Return the checks that the flags describe. Raises CommandError."""
    for name in ("check-interval", "check-ttl"):
        if flags[name] is not None and flags[name] <= 0:
            raise CommandError(f"Error: -{name}: it must be a positive duration, such as 10s")
    checks = []
    if url := flags["check-http"]:
        if url.startswith("/"):
            url = f"http://{_check_target(flags, 'check-http')}{url}"
        elif not url.lower().startswith(("http://", "https://")):
            raise CommandError(
                "Error: -check-http: it must be a path such as /health, or a URL with http:// or https://"
            )
        checks.append({"HTTP": url})
    if flags["check-tcp"]:
        checks.append({"TCP": _check_target(flags, "check-tcp")})
    if flags["check-interval"] and not checks:
        raise CommandError("Error: -check-interval requires -check-http or -check-tcp")
    for check in checks:
        check["Interval"] = format_duration(flags["check-interval"] or DEFAULT_INTERVAL)
    if flags["check-ttl"]:
        checks.append({"TTL": format_duration(flags["check-ttl"])})
    return checks


def _check_target(flags: Flags, name: str) -> str:
    if not flags["port"]:
        raise CommandError(f"Error: -{name} requires -port")
    return format_address(flags["address"] or "127.0.0.1", flags["port"])


def _sidecar_from_flags(flags: Flags) -> dict[str, Any]:
    """Return the sidecar that the flags describe. Raises CommandError."""
    from agent.cli.commands.connect.unregistered_proxy import parse_upstream

    upstreams = [
        {**parse_upstream(match[1]), "Datacenter": match[2]}
        if (match := re.fullmatch(r"(.*:[0-9]+):([A-Za-z][\w-]*)", text))
        else parse_upstream(text)
        for text in flags["upstream"]
    ]
    listeners = [(item["LocalBindAddress"] or "127.0.0.1", item["LocalBindPort"]) for item in upstreams]
    for text, listener in zip(flags["upstream"], listeners, strict=True):
        if listeners.count(listener) > 1 or listener == ("127.0.0.1", flags["port"]):
            raise CommandError(
                f"Error: -upstream={text}: the service or another upstream has this port; choose another"
            )
    proxy: dict[str, Any] = {"Upstreams": upstreams}
    if flags["socket"]:
        proxy["LocalServiceSocketPath"] = flags["socket"]
    return {"Proxy": proxy}


def _parse_tagged_address(name: str, text: str) -> dict[str, Any]:
    """Parse ADDRESS, ADDRESS:PORT or [ADDRESS]:PORT. Raises CommandError."""
    host, colon, port = text.rpartition(":")
    if not colon or (":" in host and not host.startswith("[")):
        host, port = text, "0"
    if not text or not port.isdigit() or not port.isascii() or int(port) > MAX_PORT:
        raise CommandError(f"Error: -tagged-address={name}={text}: it must be NAME=ADDRESS:PORT")
    return {"Address": host.removeprefix("[").removesuffix("]"), "Port": int(port)}


def _applies_to(check: dict[str, Any], service: dict[str, Any]) -> bool:
    is_own = check["ServiceID"] == service["ID"] and check.get("Namespace") == service.get("Namespace")
    return is_own or not check["ServiceID"]


def _severity(check: dict[str, Any]) -> int:
    """Rank a check's status. A file may give it an unknown one, which counts as critical."""
    return CHECK_STATUSES.index(check["Status"] if check["Status"] in CHECK_STATUSES else CRITICAL)


def list_services(flags: Flags) -> int:
    """List the agent's services with their health, and the reason for any that is unhealthy."""
    api = create_client(flags)
    services, checks = api.get("/v1/agent/services"), api.get("/v1/agent/checks")
    rows = [["ID", "Service", "Address", "Status", "Reason"]]
    documents = []
    for service in sorted(services.values(), key=lambda row: (row.get("Namespace", ""), row["ID"])):
        identifier = f"{service['Namespace']}/{service['ID']}" if api.namespace == ANY_NAMESPACE else service["ID"]
        own_checks = [check for check in checks.values() if _applies_to(check, service)]
        worst = max(own_checks, key=_severity, default={"Status": PASSING})
        reason = "" if worst["Status"] == PASSING else worst.get("Output") or worst.get("Notes") or worst["Name"]
        address = service["SocketPath"] if service.get("SocketPath") else f"{service['Address']}:{service['Port']}"
        is_sleeping = worst["Status"] == PASSING and any(check["Type"] == SLEEPING for check in own_checks)
        status = SLEEPING if is_sleeping else worst["Status"]
        brief = " ".join(reason.split())[:MAX_REASON]
        rows.append([identifier, service["Service"], address, paint_status(status), brief])
        documents.append(service | {"Status": status, "Reason": reason, "Checks": own_checks})
    if flags["format"] == "json":
        return print_json(documents)
    if len(rows) == 1:
        print("This agent has no services. `lictor services register` adds one.", file=sys.stderr)
        return 0
    print_table(rows)
    return 0


def register(flags: Flags) -> int:
    """Register the services in files, or one described by flags."""
    if not flags.arguments and not flags["name"]:
        return fail("Service registration requires at least one argument or flags with a -name.")
    if flags.arguments and any(flags[name] for name in _REFUSED_WITH_FILES):
        return fail("Service registration requires arguments or flags, not both.")
    if flags.arguments and (ignored := [f"-{name}" for name in _IGNORED_WITH_FILES if flags[name]]):
        print(f"Warning: services from files ignore {', '.join(ignored)}", file=sys.stderr)
    if flags["protocol"] and flags["protocol"] not in PROTOCOLS:
        return fail(f"Error: -protocol: it must be one of {', '.join(PROTOCOLS)}")
    definitions = _read_definitions(flags.arguments) if flags.arguments else [_definition_from_flags(flags)]
    api = create_client(flags)
    for definition in definitions:
        name = str(definition.get("Name", ""))
        if sidecar := (definition.get("Connect") or {}).get("SidecarService"):
            sidecar.pop("Token", None)  # It is for an agent that reads the file; the command has its caller's.
        _register_service(api, name, definition)
        print(f"Registered service: {name}")
        if not _LABEL.fullmatch(name):
            print(f"Warning: DNS cannot find {go_quote(name)}: use letters, digits and hyphens", file=sys.stderr)
    if flags["protocol"]:
        _set_protocol(api, flags["name"], flags["protocol"])
    elif flags["grpc-native"] and flags["port"]:
        _set_protocol(api, flags["name"], "grpc", is_default=True)
    return 0


def _register_service(api: ApiClient, name: str, definition: dict[str, Any]) -> None:
    """Register a service; after `cluster allow`, wait until the agent knows of it. Raises ApiError."""
    deadline = None
    while True:
        try:
            api.put("/v1/agent/service/register", definition)
            return
        except ApiError as error:
            if not (advice := advise_allowance(api, error, name)):
                raise
            if deadline is None:
                identities = api.within("").get("/v1/acl/token/self").get("ServiceIdentities") or ()
                if all(identity["ServiceName"] != name for identity in identities):
                    raise ApiError(f"{error}{advice}", error.status) from None
                print(f"Waiting up to 30 seconds until the agent sees that it may run {name}", file=sys.stderr)
                deadline = time.monotonic() + ALLOWANCE_TIMEOUT
            elif time.monotonic() > deadline:
                raise
        time.sleep(1)


def _set_protocol(api: ApiClient, service: str, protocol: str, is_default: bool = False) -> None:
    """Set the protocol in a service's defaults, and keep their other fields. Raises CommandError."""
    kind = EntryKind.SERVICE_DEFAULTS
    problem = "others keep changing the entry; run this again"
    try:
        for _ in range(3):  # Other instances may be registering at the same time.
            entry = api.find(f"/v1/config/{kind}/{service}") or {"Kind": kind, "Name": service}
            if (previous := entry.get("Protocol")) == protocol or (previous and is_default):
                return
            if owner := next(filter(None, map((entry.get("Meta") or {}).get, ("applied-by", "external-source"))), ""):
                problem = f"the entry comes from {go_quote(owner)}, which would undo this; change it there"
                break
            if api.put("/v1/config", {**entry, "Protocol": protocol}, cas=str(entry.get("ModifyIndex", 0))):
                print(f"Changed Protocol in {kind}/{service} from {previous or 'the default'} to {protocol}")
                return
    except ApiError as error:
        problem = str(error)
    raise CommandError(f"Error: the service is registered, but Protocol in {kind}/{service} is not set: {problem}")


def deregister(flags: Flags) -> int:
    """Deregister the services in files, or the one with an ID."""
    if not flags.arguments and not flags["id"]:
        return fail("Service deregistration requires at least one argument or -id.")
    if flags.arguments and flags["id"]:
        return fail("Service deregistration requires arguments or -id, not both.")
    definitions = _read_definitions(flags.arguments) if flags.arguments else [{"ID": flags["id"]}]
    api = create_client(flags)
    for definition in definitions:
        name = definition.get("Name", "")
        identifier = definition.get("ID") or name
        if not identifier:
            print("Warning: skipped a service that has no ID and no name", file=sys.stderr)
            continue
        try:
            api.within(definition.get("Namespace") or api.namespace).put(f"/v1/agent/service/deregister/{identifier}")
        except ApiError as error:
            return fail(f"Error deregistering service {go_quote(name or identifier)}: {error}")
        print(f"Deregistered service: {identifier}")
    return 0
