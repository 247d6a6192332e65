"""The same installation as a Helm chart. Pure.

The documents are those of `lictor kubernetes manifests`, with Helm's expressions in place of the values.
"""

import json
from typing import Any

from kubernetes_controller.kept_objects import HELM_POLICY
from kubernetes_controller.manifests import documents, upgrade_hook
from kubernetes_controller.manifests.chart_values import GATEWAY_CLASS, known_values, values_schema, values_tree
from kubernetes_controller.manifests.values import (
    OWN_API,
    SERVER,
    GatewayPort,
    GatewayValues,
    MeshGateway,
    PodValues,
    TemplateValues,
    Volume,
)
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, Expression, Loop, document, documents_if
from kubernetes_controller.pods.resources import DEFAULT_RESOURCES

MIN_KUBERNETES = (1, 28)
"""The oldest version that supports sidecar containers."""

_VARIABLES = {
    # With `helm upgrade --reuse-values`, values that the earlier chart lacked are missing.
    "values": f"mergeOverwrite (fromJson `{json.dumps(values_tree(lambda setting: setting.default))}`) .Values",
    "image": "$values.global.image",
    "namespace": ".Release.Namespace",
    "datacenter": "$values.global.datacenter",
    "external": "$values.externalServers.enabled",
    "hosts": 'join "," $values.externalServers.hosts',
    "addresses": f'ternary $hosts (printf "{SERVER}.%s.svc" $namespace) $external',
    "servers": "int $values.server.replicas",
    "storage": "$values.server.storage",
    "storageClass": '$values.server.storageClass | default ""',
    "controllers": "int $values.connectInject.replicas",
    "authMethod": '$values.connectInject.overrideAuthMethodName | default "kubernetes"',
    "apiURL": f'$values.externalServers.k8sAuthMethodHost | default "{OWN_API}"',
    "proxies": "$values.connectInject.proxies",
    # Helm drops a value that is set to null, and $values would bring its default back.
    "sidecar": 'dig "connectInject" "sidecarProxy" $values.connectInject.sidecarProxy .Values.AsMap',
    "sync": "$values.syncCatalog.enabled",
    "transparent": "$values.connectInject.transparentProxy.defaultEnabled",
    "namespaces": "$values.global.enableConsulNamespaces",
    "mirroring": "$values.connectInject.consulNamespaces",
    "destination": 'ternary "default" $mirroring.consulDestinationNamespace (eq (toString $namespaces) "false")',
    "backups": "$values.server.snapshotAgent",
    "former": 'lookup "v1" "{}" $namespace "{}"'.format(*upgrade_hook.FORMER_OBJECTS[-1]),
    "formerNotes": 'dig "metadata" "annotations" dict $former',
    "class": f"$values.{GATEWAY_CLASS}",
    "mesh": "$values.meshGateway",
    "istio": 'contains "istio" $values.connectInject.replace',
    "linkerd": 'contains "linkerd" $values.connectInject.replace',
}
"""The variables that the documents read, so that their lines stay short."""


_PARSER = """\
{{- define "lictor.json" }}
{{- $value := .value }}
{{- if kindIs "string" $value }}
{{- $parsed := fromYaml (print "value:\\n" (indent 2 (tpl $value .root))) }}
{{- if $parsed.Error }}
{{- fail (printf "%s is not valid YAML: %s" .name $parsed.Error) }}
{{- end }}
{{- $value = $parsed.value }}
{{- end }}
{{- if and $value (not (kindIs .kind $value)) }}
{{- fail (printf "%s must be a %s" .name (ternary "list" "map" (eq .kind "slice"))) }}
{{- end }}
{{- toJson ($value | default (ternary list dict (eq .kind "slice"))) }}
{{- end }}
"""
"""A template that gives a map or a list as JSON, which consul-k8s' values often have as a string of YAML."""

_SCALE_DOWN_CHECK = """\
{{- $running := lookup "apps/v1" "StatefulSet" $namespace "SERVER" }}
{{- $last := lookup "v1" "Pod" $namespace "SERVER-0" }}
{{- if and (not $external) $running $last }}
{{- if and (gt (int $running.spec.replicas) $servers) (not (first $last.spec.containers).lifecycle) }}
{{- fail "server.replicas: servers of 0.8 or earlier would lose their quorum. Upgrade first, and lower it then" }}
{{- end }}
{{- end }}
""".replace("SERVER", SERVER)
"""Refuses fewer replicas while the Pod that a rollout replaces last has no hook for that."""
_NEEDS_HOOK = Expression(f'or (not .Release.IsUpgrade) (and $former (ne (get $formerNotes "{HELM_POLICY}") "keep"))')
"""Tools that only render the chart, such as Argo CD, cannot look anything up; for them, no release is an upgrade."""


def _json(value: str, kind: str = "map") -> str:
    """Return the pipeline for a value that is a "map" or a "slice", or a string with one."""
    name = value.removeprefix("$values.").replace("$", "")
    return f'include "lictor.json" (dict "value" {value} "name" "{name}" "kind" "{kind}" "root" $)'


def _optional(value: str, kind: str = "map") -> Conditional:
    return Conditional(Expression(value), Expression(_json(value, kind)))


def _optional_text(value: str) -> Conditional:
    return Conditional(Expression(value), f"{{{{ {value} }}}}")


def _pod_values(section: str) -> PodValues:
    return PodValues(
        resources=_optional(f"{section}.resources"),
        node_selector=Expression(f"fromJson ({_json(f'{section}.nodeSelector')})"),
        tolerations=_optional(f"{section}.tolerations", "slice"),
        affinity=_optional(f"{section}.affinity"),
        spread=_optional(f"{section}.topologySpreadConstraints", "slice"),
        priority_class=_optional_text(f"{section}.priorityClassName"),
        labels=Expression(f"fromJson ({_json(f'{section}.extraLabels')})"),
        annotations=Expression(f"fromJson ({_json(f'{section}.annotations')})"),
    )


def _gateway_pods_flag() -> Expression:
    """Return the controller's flag with the values for Gateways that are set."""
    fields = {
        "replicas": "int $class.deployment.defaultInstances",
        "resources": f"fromJson ({_json('$class.resources')})",
        "nodeSelector": f"fromJson ({_json('$class.nodeSelector')})",
        "tolerations": f"fromJsonArray ({_json('$class.tolerations', 'slice')})",
        "priorityClassName": '$class.priorityClassName | default ""',
    }
    pairs = " ".join(f'"{name}" ({pipeline})' for name, pipeline in fields.items())
    return Expression(f'toJson (print "-gateway-pods=" (toJson (dict {pairs})))')


def _volumes(value: str) -> Loop[Volume]:
    kinds = Expression('eq .type "secret"'), Expression('eq .type "configMap"')
    return Loop((f"range {value}",), Volume("{{ .name }}", *kinds, is_loaded=Expression(".load")))


def _gateway_fields(gateway: str, name: str) -> dict[str, Any]:
    """Return the fields that all gateways have, from the values in a variable."""
    return {
        "name": f"{{{{ {gateway}.{name} }}}}",
        "replicas": Expression(f"int {gateway}.replicas"),
        "resources": Expression(f"toJson {gateway}.resources"),
        "pods": _pod_values(gateway),
    }


def _service_fields(gateway: str) -> dict[str, Any]:
    return {
        "service_type": f"{{{{ {gateway}.service.type }}}}",
        "service_annotations": Expression(_json(f"{gateway}.service.annotations")),
    }


def _port(port: str) -> GatewayPort:
    return GatewayPort(
        Expression(f"int {port}.port"), Expression(f"{port}.nodePort"), Expression(f"int {port}.nodePort")
    )


def _each_gateway(section: str, **fields: Any) -> Loop[GatewayValues]:
    """Return the loop over the gateways of a section, whose values are in `$gateway`."""
    actions = (
        f"range ternary {section}.gateways list {section}.enabled",
        f"$gateway := mergeOverwrite (deepCopy {section}.defaults) .",
    )
    return Loop(actions, GatewayValues(**_gateway_fields("$gateway", "name"), **fields))


_CHOICES = TemplateValues(
    image="{{ $image }}",
    pull_policy=_optional_text("$values.global.imagePullPolicy"),
    has_pull_secrets=Expression("$values.global.imagePullSecrets"),
    pull_secrets=Loop(("range $values.global.imagePullSecrets",), "{{ .name }}"),
    namespace="{{ $namespace }}",
    datacenter="{{ $datacenter }}",
    addresses="{{ $addresses }}",
    servers=Expression("$servers"),
    storage="{{ $storage }}",
    storage_class="{{ $storageClass }}",
    server_pods=_pod_values("$values.server"),
    server_volumes=_volumes("$values.server.extraVolumes"),
    extra_config=Conditional(
        Expression("$values.server.extraConfig"), Expression(f"toJson ({_json('$values.server.extraConfig')})")
    ),
    server_metrics=Expression("and (not $external) $values.global.metrics.enableAgentMetrics"),
    has_backups=Expression("and (not $external) $backups.enabled"),
    backup_interval="{{ $backups.interval }}",
    backup_storage="{{ $backups.storage }}",
    backup_resources=_optional("$backups.resources"),
    has_backup_secret=Expression("$backups.configSecret.secretName"),
    backup_secret="{{ $backups.configSecret.secretName }}",
    backup_secret_key="{{ $backups.configSecret.secretKey | default `config.json` }}",
    network_policies=Expression("$values.networkPolicy.enabled"),
    agent_networks=Loop(("range $values.networkPolicy.agentNetworks",), "{{ . }}"),
    controllers=Expression("$controllers"),
    controller_pods=_pod_values("$values.connectInject"),
    gateway_pods_flag=_gateway_pods_flag(),
    node_resources=_optional("$values.connectInject.nodes.resources"),
    redirector_resources=_optional("$values.connectInject.cni.resources"),
    show_in="{{ $namespace }}",
    auth_method="{{ $authMethod }}",
    api_url="{{ $apiURL }}",
    proxies="{{ $proxies }}",
    proxy_resources={
        key: "{{{{ (($sidecar.resources).{}).{} }}}}".format(*key.split(".")) for key in DEFAULT_RESOURCES
    },
    has_node_proxies=Expression('ne $proxies "pod"'),
    node_redirect=Expression("$values.connectInject.cni.enabled"),
    names_selinux_type=Expression("$values.connectInject.nodes.seLinuxType"),
    selinux_type="{{ $values.connectInject.nodes.seLinuxType }}",
    skips_apparmor=Expression("not $values.connectInject.nodes.appArmor"),
    own_servers=Expression("not $external"),
    several_servers=Expression("gt $servers 1"),
    several_controllers=Expression("gt $controllers 1"),
    names_storage=Expression("$storageClass"),
    shows=Expression("and $sync $values.syncCatalog.toK8S"),
    gateways=Expression("or $values.apiGateway.enabled $istio"),
    replaces_istio=Expression("$istio"),
    replaces_linkerd=Expression("$linkerd"),
    reviews_all_pods=Expression("or $values.connectInject.default $linkerd"),
    inject_all=Expression("$values.connectInject.default"),
    names_transparency=Expression('kindIs "bool" $transparent'),
    transparent="{{ $transparent }}",
    omits_accounts=Expression("not $values.connectInject.accountIdentities"),
    names_mirroring=Expression('or (kindIs "bool" $namespaces) (not $mirroring.mirroringK8S)'),
    mirror_namespaces="{{ and $mirroring.mirroringK8S $namespaces }}",
    has_mirror_prefix=Expression("$mirroring.mirroringK8SPrefix"),
    mirror_prefix="{{ $mirroring.mirroringK8SPrefix }}",
    names_destination=Expression('ne $destination "default"'),
    destination_namespace="{{ $destination }}",
    sync=Expression("and $sync $values.syncCatalog.toConsul $values.syncCatalog.default"),
    metrics=Expression("or $values.global.metrics.enabled $istio"),
    peering=Expression("$values.global.peering.enabled"),
    has_mesh_gateway=Expression("$mesh.enabled"),
    mesh_gateway=MeshGateway(
        **_gateway_fields("$mesh", "consulServiceName"),
        **_service_fields("$mesh"),
        ports=(_port("$mesh.service"),),
        wan_source="{{ $mesh.wanAddress.source }}",
        wan_static="{{ $mesh.wanAddress.static }}",
        wan_port=Expression("int $mesh.wanAddress.port"),
        container_port=Expression("int $mesh.containerPort"),
        has_host_port=Expression("$mesh.hostPort"),
        host_port=Expression("int $mesh.hostPort"),
    ),
    ingress_gateways=_each_gateway(
        "$values.ingressGateways",
        **_service_fields("$gateway"),
        ports=Loop(("range $port := $gateway.service.ports",), _port("$port")),
    ),
    terminating_gateways=_each_gateway("$values.terminatingGateways", volumes=_volumes("$gateway.extraVolumes")),
)

_NOTES = """\
{{- define "lictor.unknown" }}
{{- range $name, $value := .values }}
{{- if not (hasKey $.known $name) }}
  {{ $.above }}{{ $name }}
{{- else if kindIs "map" (get $.known $name) }}
{{- range $item := ternary $value (list $value) (kindIs "slice" $value) }}
{{- include "lictor.unknown" (dict "values" $item "known" (get $.known $name) "above" (print $.above $name ".")) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
lictor is starting. To wait until it is running:

  kubectl -n {{ .Release.Namespace }} rollout status deployment/lictor-controller
{{- with include "lictor.unknown" (dict "values" .Values "known" (fromJson `KNOWN`) "above" "") }}

WARNING: this chart does not know these values, and they have no effect (`helm show values` lists the supported ones):
{{ . }}
{{- end }}
"""
"""Helm's notes after an installation: they warn about consul-k8s values that have no effect."""


def compose_chart(version: str) -> dict[str, str]:
    """Return the chart's files by their paths."""
    metadata = {
        "apiVersion": "v2",
        "name": "lictor",
        "description": "Service discovery and a service mesh for Pods and hosts",
        "version": version,
        "appVersion": version,
        "kubeVersion": f">={MIN_KUBERNETES[0]}.{MIN_KUBERNETES[1]}.0-0",
    }
    schema, defaults = values_schema(), values_tree(lambda setting: Commented(setting.meaning, setting.default))
    head = "".join(f"{{{{- ${name} := {text} }}}}\n" for name, text in _VARIABLES.items())
    hook = documents_if(_NEEDS_HOOK, upgrade_hook.documents(_CHOICES))
    return {
        "Chart.yaml": document("Generated by `lictor kubernetes chart`.", metadata),
        "values.yaml": document("The other values of consul-k8s have no effect.", defaults),
        "values.schema.json": json.dumps(schema, indent=2) + "\n",
        "templates/_json.tpl": _PARSER,
        "templates/lictor.yaml": "".join((head, _SCALE_DOWN_CHECK, *documents(_CHOICES), *hook)),
        "templates/NOTES.txt": _NOTES.replace("KNOWN", json.dumps(known_values(schema))),
    }
