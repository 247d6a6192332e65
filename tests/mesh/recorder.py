"""Records what lictor makes of some documents and entries, for the golden files in `golden/`.

    python -m tests.mesh.recorder                 renews the golden files
    python -m tests.mesh.recorder INPUTS OUTPUTS  records other YAML files, to compare two commits

A case is applied twice: as a file, and as the objects of a Kubernetes cluster; one with security documents also
as a file beside an agent of Consul, for which they become intentions. Each service that it names gets a
sidecar, and so does `client`, which calls all of them; its gateways run. Of Envoy's resources, only the differences
from those of plain TCP and HTTP services are recorded.
"""

import asyncio
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBACPerRoute
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC
from envoy.service.discovery.v3.discovery_pb2 import Resource
from google.protobuf.json_format import MessageToDict

from connect_proxy.access import CallerIdentity, is_allowed
from kubernetes_controller.documents.offline import compile_offline
from mesh import naming
from mesh.documents.state import MADE_IN, ORIGIN, SECURITY_KINDS
from mesh.entries.plan import format_entry, key_of
from mesh.envoy.messages import unpack
from mesh.envoy.translate import translate_snapshot
from mesh.explain.explain import explain
from mesh.explain.facts import Call
from mesh.explain.requests import Request
from mesh.services.labels import metadata_key
from mesh.snapshot.parts import TcpProxy
from model.namespaces import stored
from model.structs.catalog import ServiceRef, Upstream
from model.structs.config_entries import ProxyConfigEntry
from model.structs.intentions import IntentionQueryCheck
from tests.mesh.envoy import rbac_model
from tests.mesh.explain import world as explained
from tests.mesh.snapshot.world import TRUST, World
from tests.support.namespaces import namespaces_in_json

GOLDEN = Path(__file__).with_name("golden")
MAX_SERVICES = 4
REQUESTS = ("GET /", "POST /admin")
ALL_HTTP = ProxyConfigEntry(kind="proxy-defaults", name="global", config={"protocol": "http"})
_LABEL = re.compile(r"[a-z]([-a-z0-9]*[a-z0-9])?")


class Workload(NamedTuple):
    namespace: str
    name: str
    labels: dict[str, str]

    def __str__(self):
        return f"{self.namespace}/{self.name}"

    @property
    def service(self):
        return ServiceRef(self.name, stored(self.namespace))


CLIENT = Workload("default", "client", {"app": "client"})


def find_workloads(documents) -> list[Workload]:
    """The services that documents are about, as far as their hosts, references and selectors tell."""
    found: dict[tuple[str, str], dict[str, str]] = {}
    for document in documents:
        home = (document.get("metadata") or {}).get("namespace") or document.get("Namespace") or "default"
        if str(document.get("Kind")).startswith("service-") or document.get("kind") == "Service":
            found.setdefault((home, document.get("Name") or document["metadata"]["name"]), {})
        for key, value in _walk(document.get("spec")):
            if key == "matchLabels" and isinstance(value, dict) and all(isinstance(x, str) for x in value.values()):
                found.setdefault((home, value.get("app") or next(iter(value.values()), "")), {}).update(value)
            elif key in ("host", "hosts", "service") and isinstance(value, str):
                name, *rest = value.split(".")
                if not rest or rest[1:2] == ["svc"]:
                    found.setdefault((rest[0] if rest else home, name), {})
            elif isinstance(value, dict) and (key == "backendRefs" or value.get("kind") == "Service"):
                found.setdefault((str(value.get("namespace", home)), str(value.get("name"))), {})
    valid = [key for key in found if all(_LABEL.fullmatch(str(part)) for part in key) and key != CLIENT[:2]]
    return [
        Workload(*key, {"app": key[1], **found.get(key, {})}) for key in valid[:MAX_SERVICES] or [("default", "web")]
    ]


def _walk(value, key="") -> Iterator[tuple[str, Any]]:
    if isinstance(value, list):
        for item in value:
            yield from _walk(item, key)
        return
    yield key, value
    for name, item in value.items() if isinstance(value, dict) else ():
        yield from _walk(item, name)


def _kubernetes_objects(workload: Workload) -> Iterator[dict[str, Any]]:
    about = {"name": workload.name, "namespace": workload.namespace}
    ports = [{"name": "http", "port": 80, "targetPort": 8080}]
    spec = {"selector": {"app": workload.labels["app"]}, "ports": ports}
    yield {"apiVersion": "v1", "kind": "Service", "metadata": about, "spec": spec}
    about = {**about, "labels": {**workload.labels, "consul.hashicorp.com/connect-inject-status": "injected"}}
    containers = [{"name": "app", "ports": [{"name": "http", "containerPort": 8080}]}]
    spec = {"serviceAccountName": workload.name, "containers": containers}
    yield {"apiVersion": "v1", "kind": "Pod", "metadata": about, "spec": spec}


class Mesh:
    """Sidecars for some workloads, on hosts or in Pods."""

    def __init__(self, workloads, in_pods):
        self.workloads, self.in_pods = workloads, in_pods
        self.world, self.explained, self.proxies = World(), explained.World(), {}
        self.explained.rows.clear()

    async def register(self, namespaces):
        await self.world.create_namespaces(*sorted(namespaces - {"default", "*", ""}))
        for workload in (CLIENT, *self.workloads):
            meta = {metadata_key(key): value for key, value in workload.labels.items()}
            if self.in_pods:
                meta |= {"k8s-namespace": workload.namespace, "k8s-service-account": workload.name}
                meta |= {"k8s-ports": "http=8080"}
            called = list(enumerate(self.workloads if workload is CLIENT else (), 9000))
            upstreams = [
                {"DestinationName": item.name, "DestinationNamespace": item.service.namespace, "LocalBindPort": port}
                for port, item in called
            ]
            common = {"Meta": meta, "Namespace": workload.service.namespace}
            await self.world.register("node", "10.0.0.1", Service=workload.name, Port=8080, **common)
            proxy = {"DestinationServiceName": workload.name, "LocalServicePort": 8080, "Upstreams": upstreams}
            self.proxies[str(workload)] = await self.world.register(
                "node",
                "10.0.0.1",
                Service=f"{workload.name}-proxy",
                Kind="connect-proxy",
                Port=21000,
                Proxy=proxy,
                **common,
            )
            structs = [
                Upstream(destination_name=item.name, destination_namespace=item.namespace, local_bind_port=port)
                for port, item in called
            ]
            self.explained.sidecar(str(workload.service), meta=meta, upstreams=structs)

    async def configure(self):
        """Each proxy's snapshot, its resources by type and name, and its problems."""
        result = {}
        for name, proxy in self.proxies.items():
            snapshot = await self.world.compose(proxy)
            problems = list(snapshot.problems)
            resources = {
                kind.rpartition(".")[2]: {
                    key: unpack(Resource.FromString(item.encoded + item.tail).resource) for key, item in items.items()
                }
                for kind, items in translate_snapshot(snapshot, problems.append).items()
            }
            result[name] = snapshot, resources, problems
        return result

    async def _start_gateways(self, keys):
        await self.world.bind()
        for kind, name, namespace in (key for key in keys if key.kind in ("api-gateway", "ingress-gateway")):
            fields = {"Service": name, "Namespace": namespace, "Kind": kind, "Port": 8443}
            self.proxies[f"{kind} {name}"] = await self.world.register("edge", "10.0.0.2", **fields)

    async def describe(self, entries):
        """What some entries do to Envoy's resources and to the client's calls."""
        await self.register({item.namespace for item in (*self.workloads, *entries)})
        table, baselines = self.world.server.store.config_entries, [await self.configure()]
        table.put(100, ALL_HTTP)
        baselines.insert(0, await self.configure())
        table.delete(101, key_of(ALL_HTTP))
        for entry in entries.values():
            table.put(102, entry)
        await self._start_gateways(entries)
        self.explained.written.update(entries)
        after = await self.configure()
        envoy = {name: _compare_proxy(name, baselines, *after[name][1:]) for name in after}
        calls = {str(item): await self._describe_calls(item, *after[str(item)][:2]) for item in self.workloads}
        return {"envoy": {name: changes for name, changes in envoy.items() if changes}, "calls": calls}

    async def _describe_calls(self, workload, snapshot, resources):
        identity = naming.ServiceIdentity(TRUST, "default", "dc1", "client")
        accounts = (naming.account_uri("default", "client"),) if self.in_pods else ()
        check = IntentionQueryCheck(
            source_ns="default", source_name="client", destination_ns=workload.namespace, destination_name=workload.name
        )
        result = {"check": (await self.world.server.call("Intention.Check", check=check)).allowed}
        proxy = snapshot.listeners[0].chains[0].proxy
        if isinstance(proxy, TcpProxy):
            caller = CallerIdentity(identity, "", "default/client" if self.in_pods else "", "10.0.0.1")
            result["built-in proxy"] = is_allowed(caller, proxy.authorization)
        for line in ("", *(() if isinstance(proxy, TcpProxy) else REQUESTS)):
            method, _, path = line.partition(" ")
            request = Request(path, method, {"host": workload.name}) if line else None
            explanation = explain(Call(CLIENT.service, workload.service, request), self.explained, explained.NOW)
            row = result[line or "any call"] = {"explain": explanation.works}
            if line or isinstance(proxy, TcpProxy):
                headers = {":method": method, ":path": path, ":authority": workload.name}
                connection = dict.fromkeys(("direct_remote_ip", "remote_ip", "destination_ip"), "10.0.0.1")
                seen = rbac_model.Attributes(
                    identity.uri, headers, {}, accounts, {**connection, "requested_server_name": ""}
                )
                row["envoy"] = rbac_model.is_allowed(_find_rules(proxy, resources), seen)
            row["findings"] = [f"{item.level} {item.kind}: {item.text}" for item in explanation.findings]
        return result


def _find_rules(proxy, resources):
    if not isinstance(proxy, TcpProxy):
        config = resources["RouteConfiguration"][proxy.routes].typed_per_filter_config["envoy.filters.http.rbac"]
        return RBACPerRoute.FromString(config.value).rbac.rules
    (listener,) = (item for name, item in resources["Listener"].items() if name.startswith("public"))
    (config,) = (item for item in listener.filter_chains[0].filters if item.name == "envoy.filters.network.rbac")
    return RBAC.FromString(config.typed_config.value).rules


def _compare_proxy(proxy, meshes, after, problems):
    """The resources that are in none of the baselines, each as its difference from the most similar one there."""
    changes = {"problems": problems} if problems else {}
    baselines = [mesh.get(proxy, mesh[str(CLIENT)])[1] for mesh in meshes]  # A gateway is compared with the client.
    for kind, resources in after.items():
        known = [_as_dict(item) for baseline in baselines for item in baseline[kind].values()]
        for name, resource in zip(resources, map(_as_dict, resources.values()), strict=True):
            if resource not in known:
                differences = (_difference(other, resource) for other in (None, *known))
                changes[f"{kind} {name}"] = min(differences, key=lambda item: len(str(item)))
        always = set.intersection(*(set(baseline[kind]) for baseline in baselines)) if proxy in meshes[0] else set()
        changes |= {f"{kind} {name}": "removed" for name in sorted(always - resources.keys())}
    return changes


def _as_dict(message):
    """Without the names of types and the digests that name chains, and with access rules as formulas."""
    text = json.dumps(MessageToDict(message, preserving_proto_field_name=True), sort_keys=True)
    text = re.sub(r'"[^"]*-----BEGIN CERTIFICATE-----[^"]*"', '"CERTIFICATES"', text)  # Such as this host's CAs.
    return json.loads(re.sub(r"\b[0-9a-f]{16}\b", "DIGEST", text), object_hook=_shorten)


def _shorten(fields):
    if fields.keys() == {"permissions", "principals"}:
        parts = [_formula({"or_ids": {"ids": items}}) for items in fields.values() if items != [{"any": True}]]
        return {"all": parts} if len(parts) > 1 else next(iter(parts), True)
    return {key: item for key, item in fields.items() if key != "@type"}


def _formula(condition):
    ((kind, value),) = condition.items()
    if kind.startswith("not_"):
        return f"not {inner}" if isinstance(inner := _formula(value), str) else {"not": inner}
    if kind.startswith(("and_", "or_")):
        operands = [_formula(item) for items in value.values() for item in items]
        return {"all" if kind.startswith("and_") else "any": operands} if len(operands) > 1 else operands[0]
    leaves = (f"{key}={item}" for key, item in _walk(value) if not isinstance(item, dict) and key != "filter")
    return " ".join((kind, *leaves))


def _difference(old, new):
    """The parts of a value that differ from another; a removed field is None, and an equal item `=`."""
    if isinstance(old, dict) and isinstance(new, dict) and old.keys() & new.keys():
        return {
            key: _difference(old.get(key), new.get(key)) for key in sorted(old | new) if old.get(key) != new.get(key)
        }
    if isinstance(old, list) and isinstance(new, list):
        others = old if len(old) == len(new) else [None] * len(new)
        return ["=" if item in old else _difference(other, item) for other, item in zip(others, new, strict=True)]
    return new


def _describe_entries(entries):
    with namespaces_in_json(True):
        return [_without_origin(format_entry(entries[key])) for key in sorted(entries)]


def _without_origin(fields):
    """Of the metadata that says where an entry comes from, only its documents differ."""
    meta = {key: item for key, item in fields.pop("Meta", {}).items() if key not in (ORIGIN, MADE_IN)}
    return fields | ({"Meta": meta} if meta else {})


async def apply_file(documents, workloads, has_consul=False):
    """The problems of a file, and its entries."""
    mesh = Mesh(workloads, in_pods=False)
    await mesh.register({item.namespace for item in workloads})
    if has_consul:
        mesh.world.server.add_consul_agent()
    server, body = mesh.world.server, json.dumps({"Documents": [{"Document": item} for item in documents]})
    reply = json.loads((await server.call("ConfigEntry.ApplyDocuments", body=body.encode())).body)
    entries = server.store.config_entries.list_kind(namespace="*")[0]
    return reply["Problems"], {key_of(entry): entry for entry in entries}


def _apply_to_cluster(documents, workloads):
    """The problems in the statuses of documents, and the entries beside those that every installation has."""
    others = [item for workload in (CLIENT, *workloads) for item in _kubernetes_objects(workload)]
    classes = [str(value) for key, value in _walk(documents) if key == "gatewayClassName"]
    found, defaults = compile_offline([*others, *documents], inherited_classes=classes), compile_offline(others).entries
    statuses = [f"{'refused' if item.refused else 'remark'}: {item} {item.code}".strip() for item in found.problems]
    return statuses, {key: entry for key, entry in found.entries.items() if defaults.get(key) != entry}


async def record(text: str) -> str:
    """The golden text for the YAML of a case."""
    documents = json.loads(json.dumps([item for item in yaml.safe_load_all(text) if item], default=str))
    workloads = find_workloads(documents)
    outcomes = {"as a file": await apply_file(documents, workloads)}
    if any((str(item.get("apiVersion")).partition("/")[0], item.get("kind")) in SECURITY_KINDS for item in documents):
        outcomes["beside Consul"] = await apply_file(documents, workloads, has_consul=True)
    if any("apiVersion" in item for item in documents):
        outcomes["in Kubernetes"] = _apply_to_cluster(documents, workloads)
    result = {}
    for place, (problems, entries) in outcomes.items():
        effects = await Mesh(workloads, place == "in Kubernetes").describe(entries) if entries else {}
        earlier = result.get("as a file", {})
        effects = {
            key: "as for the file" if item and item == earlier.get(key) else item for key, item in effects.items()
        }
        result[place] = {"problems": problems, "entries": _describe_entries(entries), **effects}
    text = re.sub(r"11111111[-\\\d]+\.consul", "TRUST", json.dumps(result))
    return "\n".join(_format(json.loads(text))) + "\n"


def _format(value, indent="") -> Iterator[str]:
    """YAML in which whatever fits is on one line."""
    for key, item in value.items() if isinstance(value, dict) else ((None, item) for item in value):
        start = f"{indent}-" if key is None else f"{indent}{_inline(key)}:"
        line = f"{start} {_inline(item)}"
        if len(line) <= 120 or not isinstance(item, dict | list):
            yield line
        elif key is None:
            first, *rest = _format(item, indent + "  ")
            yield from (f"{start} {first.lstrip()}", *rest)
        else:
            yield from (start, *_format(item, indent + "  "))


def _inline(value) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_inline(key)}: {_inline(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_inline, value)) + "]"
    return (
        value
        if isinstance(value, str) and re.fullmatch(r"[A-Za-z][\w./ -]*\w", value)
        else json.dumps(value, ensure_ascii=False)
    )


def main(inputs: Path = GOLDEN, outputs: Path = GOLDEN) -> None:
    for path in sorted(inputs.rglob("*.yaml")):
        output = outputs / path.relative_to(inputs).with_suffix(".golden")
        output.parent.mkdir(parents=True, exist_ok=True)
        output.write_text(asyncio.run(record(path.read_text())))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
