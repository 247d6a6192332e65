"""Derives from Kubernetes objects what would behave otherwise under lictor than under Istio or Linkerd. Pure."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from agent.cli.commands.migrate.findings import DIFFERS, MUST, UNKNOWN, Finding
from agent.cli.commands.migrate.known_differences import check_known_differences
from agent.cli.commands.migrate.resource_findings import Workload, check_resources
from agent.cli.commands.migrate.service_findings import check_port_tests, check_services
from agent.cli.commands.migrate.undeclared_ports import check_protocols
from agent.diagnostics.findings import shorten
from kubernetes_controller.annotation_names import PREFIX, STATUS
from kubernetes_controller.client.objects import Metadata, Pod, Resource
from kubernetes_controller.documents import linkerd_defaults
from kubernetes_controller.documents.definitions import is_watched
from kubernetes_controller.documents.offline import compile_offline
from kubernetes_controller.gateways.ingress.objects import INGRESS, INGRESS_CLASS, group_by_class
from kubernetes_controller.gateways.objects import CONTROLLER
from kubernetes_controller.other_meshes import switches, takeover
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.container_names import is_injected, uses_node_proxy
from kubernetes_controller.pods.injection import INBOUND_PORT, RESERVED_PORTS, USER, Injection, admit, read_pod_settings
from kubernetes_controller.pods.offline_injection import POD_PATHS
from kubernetes_controller.pods.resources import pod_amounts
from kubernetes_controller.pods.transparency import forbidding_level
from mesh.documents.document import DENIES_MORE
from mesh.documents.istio import gateways, mesh_config
from mesh.documents.istio.origination import LEAVES_PLAIN_TEXT
from mesh.documents.istio.plugins import MAY_MISS_REQUESTS
from mesh.documents.names import ISTIO_ROOT
from mesh.services.labels import DEFAULT_INBOUND_POLICY

_SYSTEM = ("kube-system", "kube-public", "kube-node-lease", "linkerd", "lictor")
_PROXY_USERS = {switches.ISTIO: 1337, switches.LINKERD: 2102}
_PROXY_API = re.compile(r"(?:localhost|127\.0\.0\.1):(?:15000|15020|15021|4191)\b|\blinkerd-await\b")
_RESTRICTING = ("EnvoyFilter", "EgressNetwork", "HTTPLocalRateLimitPolicy")
"""Kinds that may restrict calls, and that lictor follows in part or not at all."""
_IS_RUN = "runs in lictor's namespace, at a new address with the restrictions of Istio's Service"
_OWN_AUTHORITY = ISTIO_ROOT, "cacerts"
"""The Secret with which Istio signs certificates under a root of the user's."""
_Object = Mapping[str, Any]


class Review(NamedTuple):
    """The flags to install with, the workloads that would get a proxy, and the findings."""

    flags: list[str]
    workloads: list[Workload]
    findings: list[Finding]


def review_objects(objects: Sequence[_Object]) -> Review:
    """Check all objects. Pods in a namespace that is not among them count as in the mesh, unless they opt out."""
    findings: list[Finding] = []
    valid = []
    for item in objects:
        try:
            valid.append((item, msgspec.convert(_without_nulls(item.get("metadata") or {}), Metadata)))
        except msgspec.ValidationError as error:
            findings.append(Finding(UNKNOWN, str(item.get("kind")), f"has invalid metadata: {error}"))
    namespaces = {about.name: about for item, about in valid if item.get("kind") == "Namespace"}
    everything = takeover.Replacement(switches.MESHES)
    meshes = {mesh for mesh in switches.MESHES for item, _ in valid if f"{mesh}.io/" in str(item["apiVersion"])}
    if any(_is_gateway_of_istio(item) for item, _ in valid):
        meshes.add(switches.ISTIO)
    workloads, is_ambient = [], False
    for item, about in valid:
        name = about.namespace or "default"
        if item.get("kind") not in POD_PATHS or about.owner_references or name in _SYSTEM:
            continue
        try:
            workload = _read_workload(item, about, namespaces.get(name, Metadata(name)))
            pod_amounts(workload.raw["spec"])  # Raises for an invalid amount.
        except KeyError as error:
            advice = "If it is a patch, check the result: kubectl kustomize … | lictor migrate check -"
            findings.append(Finding(UNKNOWN, _subject(item, about), f"has no field {error}", advice))
            continue
        except (ValueError, TypeError, AttributeError) as error:
            findings.append(Finding(UNKNOWN, _subject(item, about), f"has no valid Pod: {error}"))
            continue
        decision = takeover.decide(workload.pod, workload.namespace, everything, name not in namespaces)
        if decision.switch is not None:
            meshes.add(decision.switch.mesh)
            is_ambient |= decision.switch.mode == switches.AMBIENT
        is_ambient |= uses_node_proxy(workload.pod)  # Its injection has switched Istio off.
        if decision.injects:
            workloads.append(workload)
            findings += _check_workload(workload)
            findings += check_port_tests(workload)
        elif takeover.other_proxy(workload.pod) and item["kind"] != "Pod":
            findings.append(_check_fixed_proxy(workload))
    meshed = {workload.namespace.name for workload in workloads}
    for item, about in valid:
        findings += _check_network(item, about, meshed)
    findings += _check_ingress_classes(valid)
    findings += check_resources(valid, workloads)
    findings += check_protocols(valid, meshed, switches.LINKERD in meshes)
    findings += check_services(valid, meshed)
    findings += _check_linkerd_http(workloads)
    findings += _check_settings(valid, namespaces)
    findings += _check_documents([item for item, _ in valid], workloads)
    findings += check_known_differences(valid)
    idle = {finding.subject for finding in findings if finding.text == gateways.NOT_RUN}
    findings = [item for item in dict.fromkeys(findings) if item.text != _IS_RUN or item.subject not in idle]
    flags = [*(f"-replace={mesh}" for mesh in sorted(meshes)), *(["-proxies=both"] if is_ambient else [])]
    if any(forbidding_level(workload.namespace.labels) for workload in workloads):
        flags.append("-node-redirect")
    if switches.ISTIO not in meshes and any(_is_own_class(item) for item, _ in valid):
        flags.append("-gateways")
    return Review(flags, workloads, findings)


def _without_nulls(value: Any) -> Any:
    """Return an object without its empty fields, which the API server would drop."""
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    return [_without_nulls(item) for item in value] if isinstance(value, list) else value


def _subject(item: _Object, about: Metadata) -> str:
    return f"{item.get('kind')} {about.namespace or 'default'}/{about.name}"


def _read_workload(item: _Object, about: Metadata, namespace: Metadata) -> Workload:
    raw = _without_nulls(dict(item))
    replicas = int(raw["spec"].get("replicas", 1))
    for part in POD_PATHS[item["kind"]]:
        raw = raw[part]
    spec = {"serviceAccountName": "default", **raw["spec"]}
    raw = {"metadata": {**raw.get("metadata", {}), "name": about.name, "namespace": namespace.name}, "spec": spec}
    return Workload(_subject(item, about), raw, msgspec.convert(raw, Pod), namespace, replicas)


def _check_fixed_proxy(workload: Workload) -> Finding:
    """Return the finding for a template that has another mesh's proxy."""
    labels = workload.pod.metadata.labels
    if (
        "gateway" in labels.get("istio", "")
        or "gateway.istio.io/managed" in labels
        or takeover.is_gateway(workload.pod)
    ):
        text = "is a gateway of Istio; lictor runs its own in its place, at a new address"
        return Finding(DIFFERS, workload.subject, text, "Point DNS at the new address before you remove Istio.")
    advice = "Remove it from the template: `istioctl kube-uninject` or `linkerd uninject`."
    return Finding(MUST, workload.subject, "has the proxy of another mesh in its template, and gets no other", advice)


def _check_workload(workload: Workload) -> Iterator[Finding]:
    subject, raw, pod, namespace, _ = workload
    annotations, ignored = takeover.translate_settings(pod, namespace, switches.MESHES)
    translated = {**raw, "metadata": {"annotations": {**annotations, **pod.metadata.annotations}}}
    settings = read_pod_settings(translated, Injection(image="", servers="", defaults=Defaults(proxies="both")))
    yield from (Finding(DIFFERS, subject, text) for text in (*ignored, *settings.problems))
    containers = [*raw["spec"].get("initContainers", ()), *raw["spec"].get("containers", ())]
    if STATUS in pod.metadata.annotations:
        containers = [item for item in containers if not is_injected(item)]
    ports = {port.container_port for item in (*pod.spec.init_containers, *pod.spec.containers) for port in item.ports}
    for port in sorted(ports.intersection(RESERVED_PORTS)):
        yield Finding(MUST, subject, f"listens on the port {port}, which lictor's proxy needs")
    users = {str(item.get("securityContext", {}).get("runAsUser")) for item in (raw["spec"], *containers)}
    if str(USER) in users:
        yield Finding(MUST, subject, f"runs as the user {USER} of lictor's proxy, whose connections bypass the mesh")
    meshes = {switch.mesh for switch in switches.find_switches(pod.metadata, namespace)} or switches.MESHES
    if switches.ISTIO in meshes and takeover.has_unmerged_metrics(pod.metadata.annotations):
        yield Finding(DIFFERS, subject, takeover.UNMERGED_METRICS)
    for user in (_PROXY_USERS[mesh] for mesh in sorted(meshes) if str(_PROXY_USERS[mesh]) in users):
        advice = f"To keep them outside, set {PREFIX}transparent-proxy-exclude-uids."
        yield Finding(DIFFERS, subject, f"connections of the user {user} no longer bypass the proxy", advice)
    if {**namespace.annotations, **pod.metadata.annotations}.get(switches.LINKERD_INJECT) == "ingress":
        advice = "Let the ingress controller call the addresses of Services."
        yield Finding(DIFFERS, subject, "gets an ordinary proxy, which does not route by l5d-dst-override", advice)
    if match := _PROXY_API.search(
        str([(item.get("command"), item.get("args"), item.get("lifecycle")) for item in containers])
    ):
        advice = "Remove that: lictor's proxy starts before the containers, and ends after them."
        yield Finding(MUST, subject, f"calls the proxy of its mesh ({match[0]})", advice)


def _check_linkerd_http(workloads: Sequence[Workload]) -> Iterator[Finding]:
    """Yield one finding for all workloads of Linkerd, since no manifest shows which of them it affects."""
    found = (
        (item, switch) for item in workloads for switch in switches.find_switches(item.pod.metadata, item.namespace)
    )
    if names := sorted({item.subject for item, switch in found if switch.mesh == switches.LINKERD}):
        subject = names[0] + (f" and {len(names) - 1} more" if len(names) > 1 else "")
        text = "HTTP ports carry no CONNECT, no upgrade but to WebSocket, and no response with over 60 KB of headers"
        yield Finding(
            DIFFERS, subject, text, "If a program needs that, list its port in config.linkerd.io/opaque-ports."
        )


def _check_documents(objects: Sequence[_Object], workloads: Sequence[Workload]) -> Iterator[Finding]:
    """Translate the mesh's documents as the controller would, once the workloads have their proxies."""
    injection = Injection(
        image="", servers="", replaces=switches.MESHES, defaults=Defaults(inject=True, proxies="both")
    )
    pods = (admit(workload.raw, injection, workload.namespace)[0] or workload.raw for workload in workloads)
    others = [item for item in objects if item.get("kind") != "Pod"]
    everything = [*others, *({**pod, "apiVersion": "v1", "kind": "Pod"} for pod in pods)]
    compiled = compile_offline(everything, inherited_classes=(switches.ISTIO,))
    for problem in dict.fromkeys(compiled.problems):
        is_lost = problem.document.kind in _RESTRICTING or problem.field.endswith(".rootNamespace")
        is_lost |= problem.reason == gateways.NOT_RUN
        is_lost |= problem.reason.startswith((MAY_MISS_REQUESTS, LEAVES_PLAIN_TEXT))
        level = MUST if is_lost or problem.refused or problem.code == DENIES_MORE else DIFFERS
        yield Finding(level, str(problem.document), f"{problem.field} {problem.reason}".strip())
    for item in objects:
        group, kind = str(item["apiVersion"]).rpartition("/")[0], str(item.get("kind"))
        if group.endswith((".istio.io", "linkerd.io")) and not is_watched(group, kind):
            about = msgspec.convert(_without_nulls(item.get("metadata") or {}), Metadata)
            yield Finding(DIFFERS, _subject(item, about), "has no effect: lictor does not read this kind")


def _check_settings(
    objects: Sequence[tuple[_Object, Metadata]], namespaces: Mapping[str, Metadata]
) -> Iterator[Finding]:
    """Check the ConfigMaps and Secrets in which the meshes have their settings."""
    for item, about in objects:
        if item.get("kind") == "Secret" and about.key == _OWN_AUTHORITY:
            advice = "To sign with your own authority: lictor connect ca set-config"
            yield Finding(DIFFERS, _subject(item, about), "is not read: lictor has a root of its own", advice)
    maps = {about.key: item.get("data") for item, about in objects if item.get("kind") == "ConfigMap"}
    class_defaults = {
        about.key for _, about in objects if about.labels.get(mesh_config.CLASS_DEFAULTS) == switches.ISTIO
    }
    for (namespace, name), data in maps.items():
        subject, keys = f"ConfigMap {namespace}/{name}", data if isinstance(data, dict) else {}
        if (namespace, name) == linkerd_defaults.CONFIG_MAP:
            policy = linkerd_defaults.read_policy(str(keys.get(linkerd_defaults.KEY, "")))
            is_kept = DEFAULT_INBOUND_POLICY in namespaces.get("lictor", Metadata()).annotations
            if policy != linkerd_defaults.OPEN and not is_kept:
                advice = f"Before that: kubectl annotate namespace lictor {DEFAULT_INBOUND_POLICY}={policy}"
                yield Finding(MUST, subject, f"has the default policy {policy}, until Linkerd is uninstalled", advice)
        elif (namespace, name) in class_defaults and "service" in keys:
            advice = "Give new Gateways the annotations that restrict their load balancers."
            yield Finding(MUST, subject, "has defaults for the Services of Gateways, and is not read", advice)
        elif namespace != ISTIO_ROOT and mesh_config.is_config_map_name(name) and mesh_config.KEY in keys:
            yield Finding(MUST, subject, "has settings of Istio, and is not read", f"Copy it to {ISTIO_ROOT}.")


def _check_network(item: _Object, about: Metadata, meshed: set[str]) -> Iterator[Finding]:
    """Check NetworkPolicies, and the Ingresses and Gateways of Istio; `meshed` are the namespaces with proxies."""
    subject, kind, spec = _subject(item, about), item.get("kind"), item.get("spec")
    if not isinstance(spec, dict):
        return
    if kind == "NetworkPolicy" and (about.namespace or "default") in meshed:
        if any(_omits_proxy_port(rule) for rule in _list(spec.get("ingress"))):
            text = f"admits only some ports, but calls in the mesh arrive at the port {INBOUND_PORT}"
            yield Finding(MUST, subject, text, "Add that port.")
        if "egress" in spec or "Egress" in _list(spec.get("policyTypes")):
            text = f"must let Pods reach lictor's servers (8501, 8503), and the port {INBOUND_PORT} of those they call"
            yield Finding(DIFFERS, subject, text)
    elif kind == "Gateway" and spec.get("gatewayClassName") == "istio-waypoint":
        yield Finding(DIFFERS, subject, "is not run: lictor's proxies apply routes and policies themselves")
    elif _is_gateway_of_istio(item):
        yield Finding(DIFFERS, subject, _IS_RUN)


def _check_ingress_classes(objects: Sequence[tuple[_Object, Metadata]]) -> Iterator[Finding]:
    """Name the Ingresses that lictor would not serve, since nothing else is said about them."""
    resources = [
        Resource(about, api_version=str(item["apiVersion"]), kind=item["kind"], spec=item["spec"])
        for item, about in objects
        if item.get("kind") in (INGRESS, INGRESS_CLASS) and isinstance(item.get("spec"), dict)
    ]
    served = {item.metadata.key for _, _, members in group_by_class(resources, [switches.ISTIO]) for item in members}
    skipped = [item.metadata for item in resources if item.kind == INGRESS and item.metadata.key not in served]
    if skipped:
        names = shorten([f"{about.namespace or 'default'}/{about.name}" for about in skipped])
        text = f"{len(skipped)} not checked, because another controller keeps serving their class: {names}"
        yield Finding(DIFFERS, "Ingresses", text, "To move them, check them together with lictor's IngressClass.")


def _is_own_class(item: _Object) -> bool:
    spec = item.get("spec")
    return isinstance(spec, dict) and CONTROLLER in (spec.get("controller"), spec.get("controllerName"))


def _is_gateway_of_istio(item: _Object) -> bool:
    spec = item.get("spec")
    if item.get("kind") == "Ingress" and isinstance(spec, dict):
        annotations = (item.get("metadata") or {}).get("annotations") or {}
        return (annotations.get("kubernetes.io/ingress.class") or spec.get("ingressClassName")) == switches.ISTIO
    has_class = isinstance(spec, dict) and spec.get("gatewayClassName") == switches.ISTIO
    return item.get("kind") == "Gateway" and (has_class or "istio.io/" in str(item["apiVersion"]))


def _list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []


def _omits_proxy_port(rule: Any) -> bool:
    ports = [port for port in _list(rule.get("ports") if isinstance(rule, dict) else None) if isinstance(port, dict)]
    bounds = [(port.get("port", 0), port.get("endPort", port.get("port", 65535))) for port in ports]
    return bool(ports) and not any(
        isinstance(first, int) and isinstance(last, int) and first <= INBOUND_PORT <= last for first, last in bounds
    )
