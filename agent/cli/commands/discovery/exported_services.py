"""`services export`, `exported-services` and `imported-services`: what this cluster shares with peers."""

import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail, format_columns
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.text import go_quote
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, stored


def export(flags: Flags) -> int:
    """Add consumers of a service to the exported-services entry."""
    limit_arguments(flags)
    name = flags["name"]
    if not name:
        return fail("Missing the required -name flag")
    peers, partitions = (_parse_names(flags, flag) for flag in ("consumer-peers", "consumer-partitions"))
    if not peers and not partitions:
        return fail("Missing the required -consumer-peers or -consumer-partitions flag")
    consumers = [{"Peer": peer} for peer in peers] + [{"Partition": partition} for partition in partitions]
    api = create_client(flags)
    shared = api.within(DEFAULT_NAMESPACE if api.namespace else "")  # The entry is in `default`, for all namespaces.
    if stored(api.namespace) and api.namespace != ANY_NAMESPACE and not shared.find(f"/v1/namespace/{api.namespace}"):
        return fail(f'Namespace "{api.namespace}" does not exist')
    service = {"Name": name, **({"Namespace": api.namespace} if stored(api.namespace) else {})}
    for entry in _fetch_entries(shared):
        services = _add_consumers(entry.get("Services") or [], service, consumers)
        body = {"Kind": EntryKind.EXPORTED_SERVICES, "Name": "default", "Meta": entry.get("Meta"), "Services": services}
        if shared.put("/v1/config", body, cas=str(entry.get("ModifyIndex", 0))):
            break
    else:
        return fail("The exported services were modified concurrently. Try again, in the primary datacenter")
    to = [f"cluster peers {go_quote(','.join(peers))}"] if peers else []
    to += [f"partitions {go_quote(','.join(partitions))}"] if partitions else []
    print(f"Successfully exported service {go_quote(name)} to {' and to '.join(to)}")
    _warn_of_overridden(entry.get("Services") or [], services)
    return 0


def _warn_of_overridden(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> None:
    """Name the consumers of wildcards that a new, more specific line has left out."""
    for line in after[len(before) :]:
        covering = stored(line.get("Namespace", "")), ANY_NAMESPACE
        wildcards = [old for old in before if old["Name"] == "*" and stored(old.get("Namespace", "")) in covering]
        omitted = [consumer for old in wildcards for consumer in old["Consumers"] if consumer not in line["Consumers"]]
        if omitted:
            names = ", ".join(sorted({name for consumer in omitted for name in consumer.values() if name}))
            text = f'Warning: this export overrides that of "*", so these cannot call the service: {names}'
            print(printable(text), file=sys.stderr)


def list_exports(flags: Flags) -> int:
    """List the exported services with their consumers."""
    return _list_services(
        flags,
        "exported",
        ["Service", "Consumer Peers"],
        lambda service: [service["Service"], ", ".join(service["Consumers"].get("Peers", ()))],
    )


def list_imports(flags: Flags) -> int:
    """List the services that peers export to this cluster, by peer."""
    return _list_services(
        flags, "imported", ["Peer", "Service"], lambda service: [service["SourcePeer"], service["Service"]]
    )


def _list_services(flags: Flags, kind: str, columns: list[str], row: Callable[[dict[str, Any]], list[str]]) -> int:
    parameters = {"filter": flags["filter"]} if flags["filter"] else {}
    services = create_client(flags).get(f"/v1/{kind}-services", **parameters)
    if flags["format"] == "json":
        print(json.dumps(services, indent=4))
    elif not services:
        print(f"There are no {kind} services.")
    else:
        rows = list(map(row, services))
        if "Namespace" in services[0]:
            columns = ["Namespace", *columns]
            rows = [[service["Namespace"], *cells] for service, cells in zip(services, rows, strict=True)]
        print("\n".join(format_columns([columns, *sorted(rows)])))
    return 0


def _parse_names(flags: Flags, flag: str) -> list[str]:
    """Return the names in a flag. Raises CommandError when one of them is empty."""
    names = [name.strip() for name in flags[flag].split(",")] if flags[flag] else []
    if not all(names):
        raise CommandError(f"Invalid -{flag}: it has an empty name")
    return names


def _fetch_entries(api: ApiClient) -> Iterator[dict[str, Any]]:
    """Yield this datacenter's entry, then the primary's: a replica has its own index. A missing one is empty."""
    path = f"/v1/config/{EntryKind.EXPORTED_SERVICES}/default"
    yield api.find(path) or {}
    try:
        primary = api.get("/v1/agent/self")["Config"]["PrimaryDatacenter"]
    except ApiError:  # An export does not need `agent:read`.
        return
    yield api.find(path, dc=primary) or {}


def _add_consumers(
    services: list[dict[str, Any]], exported: dict[str, str], consumers: list[dict[str, str]]
) -> list[dict[str, Any]]:
    """Return the exported services with additional consumers of one, without duplicates."""

    def key(service: dict[str, Any]) -> tuple[str, str]:
        return service["Name"], stored(service.get("Namespace", ""))

    if key(exported) not in map(key, services):
        return [*services, {**exported, "Consumers": consumers}]
    updated = []
    for service in services:
        existing = service["Consumers"]
        new = [consumer for consumer in consumers if consumer not in existing] if key(service) == key(exported) else []
        updated.append({**service, "Consumers": existing + new})
    return updated
