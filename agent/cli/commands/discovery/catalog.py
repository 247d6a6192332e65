"""`catalog`."""

import sys
from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.input_values import read_value
from agent.cli.output import WIDE_GAP, print_json, print_table
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from model.namespaces import ANY_NAMESPACE


def _format_pairs(values: dict[str, str] | None) -> str:
    return ", ".join(f"{key}={(values or {})[key]}" for key in sorted(values or {}))


def _metadata_filters(flags: Flags) -> list[str]:
    return [f"{key}:{value}" for key, value in flags["node-meta"].items()]


def _node_of(instance: dict[str, Any]) -> dict[str, Any]:
    fields = ("ID", "Node", "Address", "Datacenter", "TaggedAddresses")
    return {field: instance[field] for field in fields} | {"Meta": instance["NodeMeta"]}


def datacenters(flags: Flags) -> int:
    """List all datacenters."""
    limit_arguments(flags)
    names = create_client(flags).get("/v1/catalog/datacenters")
    if flags["format"] == "json":
        return print_json(names)
    print("\n".join(names))
    return 0


def nodes(flags: Flags) -> int:
    """List nodes."""
    limit_arguments(flags)
    api = create_client(flags)
    params = {
        "near": flags["near"],
        "node-meta": _metadata_filters(flags),
        "filter": read_value(flags["filter"], "-filter"),
    }
    if flags["service"]:
        instances = api.call("GET", f"/v1/catalog/service/{flags['service']}", params)
        matches = list(map(_node_of, instances))
    else:
        matches = api.call("GET", "/v1/catalog/nodes", params)
    if flags["format"] == "json":
        return print_json(list({node["Node"]: node for node in matches or ()}.values()))
    if not matches:
        print("No nodes match the given query - try expanding your search.", file=sys.stderr)
        return 0
    if flags["detailed"]:
        rows = [["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"]]
        rows += [
            [
                o["Node"],
                o["ID"],
                o["Address"],
                o["Datacenter"],
                _format_pairs(o["TaggedAddresses"]),
                _format_pairs(o["Meta"]),
            ]
            for o in matches
        ]
    else:
        rows = [["Node", "ID", "Address", "DC"]]
        rows += [[item["Node"], item["ID"][:8], item["Address"], item["Datacenter"]] for item in matches]
    print_table(rows)
    return 0


def _read_services(api: ApiClient, flags: Flags) -> dict[str, list[str]]:
    """Return the tags of each service in the client's namespace."""
    if not flags["node"]:
        return api.call("GET", "/v1/catalog/services", {"node-meta": _metadata_filters(flags)}) or {}
    tags_by_name: dict[str, list[str]] = {}
    for service in ((api.get(f"/v1/catalog/node/{flags['node']}") or {}).get("Services") or {}).values():
        tags_by_name.setdefault(service["Service"], []).extend(service["Tags"] or [])
    return tags_by_name


def services(flags: Flags) -> int:
    """List services."""
    limit_arguments(flags)
    api = create_client(flags)
    namespaces = [row["Name"] for row in api.get("/v1/namespaces")] if api.namespace == ANY_NAMESPACE else [""]
    rows = [
        (namespace, name, tags)
        for namespace in namespaces
        for name, tags in sorted(_read_services(api.within(namespace or api.namespace), flags).items())
    ]
    if flags["format"] == "json":
        return print_json(
            [
                {"Name": name, "Tags": sorted(set(tags)), **({"Namespace": namespace} if namespace else {})}
                for namespace, name, tags in rows
            ]
        )
    tags_by_name = {f"{namespace}/{name}" if namespace else name: tags for namespace, name, tags in rows}
    if not tags_by_name:
        print("No services match the given query - try expanding your search.", file=sys.stderr)
        return 0
    width = max(len(printable(name)) for name in tags_by_name) + WIDE_GAP
    lines = (
        printable(name).ljust(width) + printable(",".join(sorted(tags))) if flags["tags"] else printable(name)
        for name, tags in sorted(tags_by_name.items())
    )
    print("\n".join(lines).rstrip())
    return 0
