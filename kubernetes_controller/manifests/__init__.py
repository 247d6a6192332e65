"""The installation as YAML, or as a chart for Helm. Pure: values in, text out.

It contains no secrets: those are generated where they are needed, and stored in Secrets that are not part of it.
"""

from collections.abc import Iterator

from kubernetes_controller.manifests import (
    backups,
    controllers,
    installed_gateways,
    network_policies,
    nodes,
    parts,
    resources,
    servers,
)
from kubernetes_controller.manifests.values import SECRET, TemplateValues, Values
from kubernetes_controller.manifests.yaml_text import document, documents_if


def manifests(values: Values) -> str:
    """Return the documents for `kubectl apply -f -` and `kubectl delete -f -`. Raises InvalidValue."""
    values.validate()
    metadata = parts.kept_metadata(values.namespace)
    if values.proxies != "pod" or values.node_redirect:
        metadata["labels"] |= {"pod-security.kubernetes.io/enforce": "privileged"}  # For the DaemonSets.
    namespace = document(
        "lictor, as `lictor kubernetes manifests` prints it. Everything is in this namespace, unless a comment says "
        "why not.",
        {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata},
    )
    if not values.servers:
        namespace += (
            "\n# The servers run elsewhere. Their CA certificate and a management token must be stored here first:\n"
            f"#   kubectl -n {values.namespace} create secret generic {SECRET} --from-file=ca.crt --from-file=token\n"
        )
    return "".join([namespace, *documents(values.template_values())])


def documents(choices: TemplateValues) -> Iterator[str]:
    """Yield everything that is in the namespace, or is cluster-scoped."""
    yield from resources.documents()
    yield from documents_if(choices.own_servers, servers.documents(choices))
    yield from documents_if(choices.has_backups, backups.documents(choices))
    yield from controllers.documents(choices)
    yield from installed_gateways.documents(choices)
    yield from documents_if(choices.has_node_proxies, nodes.documents(choices))
    yield from documents_if(choices.node_redirect, nodes.redirector_documents(choices))
    yield from documents_if(choices.network_policies, network_policies.documents(choices))
