"""A Kubernetes cluster in memory, whose documents the real controller and compiler turn into entries."""

import asyncio
from typing import Any, cast

import msgspec
import yaml
from msgspec.structs import asdict, force_setattr

from http_client.api.protocol import ApiError
from kubernetes_controller.annotation_names import STATUS
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Namespace, Pod, Resource, Service
from kubernetes_controller.documents.owners import TRUSTED
from kubernetes_controller.documents.watches import Documents
from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.pods.identities import ServiceGrant
from kubernetes_controller.settings import ControllerSettings
from mesh.documents.submissions import parse_submission
from mesh.documents.translation import TRANSLATORS
from mesh.naming import service_label
from mesh.services.labels import ACCOUNT, KUBERNETES_NAMESPACE, metadata_key
from model.go.json import to_json
from tests.kubernetes_controller.gateways.fake_api import Api, create_gateway_context
from tests.kubernetes_controller.harness import create_entry_sync
from tests.kubernetes_controller.services.samples import proxy
from tests.mesh.documents.fake_cluster import Written

_GROUPS = {
    **{kind: group for group, kind in TRANSLATORS},
    **dict.fromkeys(("Gateway", "HTTPRoute", "TCPRoute"), "gateway.networking.k8s.io"),
    "AuthorizationPolicy": "security.istio.io",
    "EnvoyFilter": "networking.istio.io",
}


class _Settings(ControllerSettings, frozen=True):
    has_accounts = True


class SimulatedCluster:
    """Stands in for the API server and the servers; `servers` has the entries. Objects are named `namespace/name`."""

    def __init__(self, default_allow: bool = True, is_mirrored: bool = False, has_gateways: bool = False) -> None:
        self.servers = Written(default_allow)
        self.trusted: list[str] = []
        self.replaced: list[str] = []
        self.namespace_objects: list[Namespace] = []
        self.remarks: dict[str, list[str]] = {}
        self.patches = self.submissions = 0
        self.blocked: set[str] = set()
        """The namespaces that cannot be created."""
        self.conditions: dict[str, dict[str, Any]] = {}
        self.events: dict[str, str] = {}
        fake = cast(Any, self)
        settings = {"mirroring": Mirroring(is_mirrored), "gateways": has_gateways}
        context = create_gateway_context(Api(), fake, fake, method="kubernetes", replaces=self.replaced, **settings)
        self._services, self._namespace_objects = context.informers.services, context.informers.namespaces
        self._documents = Documents(fake)
        self._documents._definitions.synced.set()
        self._sync = create_entry_sync(
            context._replace(settings=_Settings(**asdict(context.settings))), self._documents
        )
        self._sync._keeper.ensure = self._ensure_namespace
        self._sync._keeper.warn = lambda namespace, text: asyncio.sleep(0)
        self._sync._statuses._remarks = lambda resource: self.remarks.get("/".join(resource.metadata.key), ())
        self.namespaces, self.pinned = self._sync._keeper.map, self._sync._protocols.refused
        self._owners, self._meshed = self._sync._identities, self._sync._services.mesh_services
        self._count = 0
        self._pods: dict[str, Pod] = {}

    def _metadata(self, path: str, **fields: Any) -> dict[str, Any]:
        self._count += 1
        namespace, name = path.split("/")
        numbers = {"creationTimestamp": f"{self._count:09}", "resourceVersion": str(self._count)}
        return {"namespace": namespace, "name": name, "generation": self._count, **numbers, **fields}

    def add_service(self, path: str, *ports: int, **fields: Any) -> None:
        """Add a Service for the Pods whose label `app` is its name; `fields` replace those of its spec."""
        listed = [{"name": f"p{port}", "port": port} for port in ports or (8080,)]
        spec = {"selector": {"app": path.split("/")[1]}, "ports": listed, **fields}
        service = msgspec.convert({"metadata": self._metadata(path), "spec": spec}, Service)
        self._services._store(service.metadata.key, service)

    def delete_service(self, path: str) -> None:
        """Delete a Service, if it exists."""
        namespace, name = path.split("/")
        self._services._store((namespace, name), None)
        self._meshed.update((namespace, name), {})

    def add_pod(self, path: str, account: str = "", **labels: str) -> None:
        """Add a Pod of a service; another `account` than that of the service's name is bound to it."""
        namespace, name = path.split("/")
        metadata = self._metadata(
            f"{path}-{self._count}", labels={"app": name, **labels}, annotations={STATUS: "injected"}
        )
        pod = msgspec.convert({"metadata": metadata, "spec": {"serviceAccountName": account or name}}, Pod)
        self._sync._templates.update(None, pod)
        self._pods["/".join((path, *labels.values()))] = pod
        if self.namespaces.is_shared(self.namespaces.target(namespace)):
            self._owners._granted.add(ServiceGrant(namespace, account or name, name))
            self._owners._owners.setdefault(name, set()).add(namespace)

    def describe(self, pod: str) -> tuple[str, str, dict[str, str]]:
        """Return the service, account and metadata of a Pod, whose name is its path and the values of its labels."""
        found = self._pods[pod]
        namespace, account = found.metadata.namespace, found.spec.service_account_name
        meta = {metadata_key(key): value for key, value in found.metadata.labels.items()}
        service = service_label(pod.split("/")[1], self.namespaces.target(namespace))
        return service, f"{namespace}/{account}", {**meta, KUBERNETES_NAMESPACE: namespace, ACCOUNT: account}

    def may(self, caller: str, pod: str, request: str = "GET /", has_account: bool = True, **options: Any) -> bool:
        """Whether one Pod may call another; a `caller` that is no Pod is a service without an account."""
        source, account, _ = self.describe(caller) if caller in self._pods else (caller, "", {})
        service, _, meta = self.describe(pod)
        meta |= options.pop("meta", {})
        return self.servers.may(source, request, service, account if has_account else "", meta, **options)

    def join_mesh(self, path: str) -> None:
        """Record that a Pod of a Service is ready in the mesh."""
        namespace, name = path.split("/")
        self._meshed.update((namespace, name), proxy(name))

    def apply(self, kind: str, path: str, spec: Any, **annotations: str) -> None:
        """Add or replace a document, whose spec may be YAML. An ambiguous kind is given as `GROUP/KIND`."""
        group, _, kind = kind.rpartition("/")
        group = group or _GROUPS.get(kind, "consul.hashicorp.com")
        content = {
            "apiVersion": f"{group}/v1",
            "kind": kind,
            "spec": yaml.safe_load(spec) if isinstance(spec, str) else spec,
        }
        resource = msgspec.convert({**content, "metadata": self._metadata(path, annotations=annotations)}, Resource)
        informer = self._documents._kinds.setdefault(
            f"/apis/{group}/v1/{kind}", Informer(cast(Any, self), "", Resource)
        )
        informer.synced.set()
        if (before := informer.get(resource.metadata.key)) is not None:
            metadata = msgspec.structs.replace(
                resource.metadata,
                annotations={**before.metadata.annotations, **annotations},
                creation_timestamp=before.metadata.creation_timestamp,
            )
            force_setattr(resource, "metadata", metadata)
            force_setattr(resource, "status", before.status)
        informer._store(resource.metadata.key, resource)

    def get(self, kind: str, path: str) -> Resource:
        """Return a document as the API server has it."""
        return next(item for _, item in self._documents if (item.kind, "/".join(item.metadata.key)) == (kind, path))

    def list_statuses(self, namespace: str) -> dict[tuple[str, str, str], Any]:
        """Return the messages in the statuses and annotations of a namespace's documents."""
        return {
            (item.api_version, item.kind, item.metadata.name): (
                [condition.get("message") for condition in item.status.get("conditions") or ()],
                item.metadata.annotations,
            )
            for _, item in self._documents
            if item.metadata.namespace == namespace
        }

    def delete(self, kind: str, path: str) -> None:
        """Delete a document."""
        key = self.get(kind, path).metadata.key
        next(item for name, item in self._documents._kinds.items() if name.endswith(f"/{kind}"))._store(key, None)

    async def sync(self) -> None:
        """Let the controller work until nothing changes."""
        home = Namespace(Metadata("lictor", annotations={TRUSTED: ",".join(self.trusted)}))
        self._namespace_objects._objects = {item.metadata.key: item for item in (home, *self.namespace_objects)}
        self._sync._job.trigger()
        for _ in range(5):
            triggers = self._sync._job.triggers
            await self._sync._sync()
            if self._sync._job.triggers == triggers:
                return
        raise AssertionError("the entries keep changing")

    # The API server

    async def return_to_earlier_release(self) -> None:
        """Make the stored documents those that a release before 0.9 has written, and translate them again."""
        servers = self.servers
        servers.documents = {key: item._replace(is_corrected=False) for key, item in servers.documents.items()}
        servers.entries, servers.records, servers.is_complete = {}, {}, False
        await self.sync()

    async def merge(self, target: str, body: dict[str, Any]) -> None:
        base, _, rest = target.partition("/namespaces/")
        namespace, kind, name, *_ = rest.split("/")
        stored = self._documents._kinds[f"{base}/{kind}"]._objects
        resource = stored[namespace, name]
        self.patches += 1
        if "status" in body:
            force_setattr(resource, "status", {**resource.status, **body["status"]})
            self.conditions[f"{namespace}/{name}"] = (body["status"].get("conditions") or [{}])[0]
        else:
            merged = {**resource.metadata.annotations, **body["metadata"]["annotations"]}
            annotations = {key: value for key, value in merged.items() if value is not None}
            metadata = msgspec.structs.replace(resource.metadata, annotations=annotations)
            force_setattr(resource, "metadata", metadata)

    async def warn(
        self, kind: str, version: str, about: Metadata, reason: str, text: str, is_lasting: bool = False
    ) -> None:
        self.events["/".join(about.key)] = text

    # The servers

    async def _ensure_namespace(self, namespace: str) -> str:
        if namespace in self.blocked:
            return "an older agent is running"
        self.servers.has_namespaces = True
        self.servers.namespaces |= {*self.namespaces.targets(namespace), "*"}
        return ""

    async def get_items(self, path: str, **params: Any) -> list[bytes]:
        if "ns" in params and not self.servers.has_namespaces:
            raise ApiError('Invalid query parameter: "ns" - Namespaces are a Consul Enterprise feature', 400)
        if path == "/v1/config/":
            entries = self.servers.entries.items()
            return [msgspec.json.encode({"Kind": kind, **to_json(entry)}) for (kind, _, _), entry in entries]
        rows = [
            {
                **dict(zip(("Source", "Group", "Kind", "Namespace", "Name"), (item[0], *item[1]), strict=True)),
                "Entries": [str(key) for key, record in self.servers.records.items() if item in record.documents],
            }
            for item in self.servers.documents
        ]
        return list(map(msgspec.json.encode, rows))

    async def put(self, path: str, body: Any, **params: Any) -> Any:
        if path != "/v1/config-documents":
            return {"Found": True}
        self.submissions += 1
        parsed = parse_submission(bytes(body))
        outcome = self.servers.submit(parsed.submission)
        positioned = [
            *parsed.problems,
            *((parsed.positions.get(cast(Any, x.document), -1), x) for x in outcome.problems),
        ]
        return {
            "Changes": [{"Kind": item.key[0], "Name": item.key[1], "After": item.after} for item in outcome.changes],
            "Problems": [
                {
                    "Position": position,
                    "Field": item.field,
                    "Reason": item.reason,
                    "Refused": item.refused,
                    "Code": item.code,
                }
                for position, item in positioned
            ],
        }
