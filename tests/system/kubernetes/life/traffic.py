"""Calls across nodes, with sidecars, with the nodes' proxies, and through an Ingress; and their results."""

import itertools
import json
import time
from collections import Counter
from pathlib import Path

MODES = {"sidecars": {"istio-injection": "enabled"}, "shared": {"istio.io/dataplane-mode": "ambient"}}
"""The namespaces, each with a client on n1 and two Pods of the Service `web` on other nodes."""
OUTSIDE = "outside"
"""The namespace of a client without a proxy, which calls the Ingress."""
ALLOWED, DENIED, DENIED_LATER, DENIED_BY_HAND = "/", "/admin", "/later", "/manual"
_HOST = "kubernetes.io/hostname"
_PROGRAMS = Path(__file__).with_name("programs.py")


def document(version, kind, namespace, name, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"namespace": namespace, "name": name}, **fields}


class Traffic:
    """The workloads of a `RealCluster`."""

    def __init__(self, kubernetes):
        self._kubernetes = kubernetes
        self._logs = kubernetes.folder / "calls"
        self._probes = itertools.count()

    def _apply(self, *documents):
        self._kubernetes.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": documents}))

    def _deployment(self, namespace, name, replicas, arguments, container, pod):
        command = ["python3", "-c", _PROGRAMS.read_text(), *arguments]
        app = {"name": "app", "image": "python:3.11", "command": command, **container}
        template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [app], **pod}}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        return document("apps/v1", "Deployment", namespace, name, spec=spec)

    def _client(self, namespace, host):
        arguments = ["call", f"/calls/{namespace}", host, ALLOWED, DENIED, DENIED_LATER, DENIED_BY_HAND]
        volume = {"name": "calls", "hostPath": {"path": str(self._logs), "type": "DirectoryOrCreate"}}
        mounts = {"volumeMounts": [{"name": "calls", "mountPath": "/calls"}]}
        pod = {"nodeSelector": {_HOST: "n1"}, "volumes": [volume]}
        return self._deployment(namespace, "client", 1, arguments, mounts, pod)

    def _web(self, namespace):
        labels = {"matchLabels": {"app": "web"}}
        spread = {"maxSkew": 1, "topologyKey": _HOST, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": labels}
        probe = {"readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 3, "timeoutSeconds": 5}}
        pod = {"topologySpreadConstraints": [{**spread, "matchLabelKeys": ["pod-template-hash"]}]}
        ports = [{"name": "http", "port": 80, "targetPort": 8080}]
        budget = {"minAvailable": 1, "selector": labels}
        yield self._deployment(namespace, "web", 2, ["serve"], probe, pod)
        yield document("v1", "Service", namespace, "web", spec={"selector": {"app": "web"}, "ports": ports})
        yield document("policy/v1", "PodDisruptionBudget", namespace, "web", spec=budget)

    def start(self):
        """Start everything, and wait until calls get the right responses."""
        kubernetes = self._kubernetes
        for name, labels in {**MODES, OUTSIDE: {}}.items():
            self._apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        self.deny("admin", DENIED)
        backend = {"service": {"name": "web", "port": {"number": 80}}}
        ingress = {"ingressClassName": "lictor", "defaultBackend": backend}
        ingress_class = document("networking.k8s.io/v1", "IngressClass", "", "lictor")
        self._apply(
            *(item for namespace in MODES for item in self._web(namespace)),
            {**ingress_class, "spec": {"controller": "lictor.io/gateways"}},
            document("networking.k8s.io/v1", "Ingress", "sidecars", "web", spec=ingress),
        )
        selector = "-n", "lictor", "-l", "app.kubernetes.io/component=gateway"
        gateway = kubernetes.until(lambda: kubernetes.get("services", *selector)[0], "the Ingress has a gateway")
        hosts = {name: f"web.{name}.svc.cluster.local" for name in MODES}
        hosts[OUTSIDE] = f"{gateway['metadata']['name']}.lictor.svc.cluster.local"
        self._apply(*(self._client(namespace, host) for namespace, host in hosts.items()))
        self.wait_for_calls()

    def expect_steering(self, namespace):
        """Services with `internalTrafficPolicy` and `sessionAffinity` lead to one Pod, for requests and connections."""
        kubernetes, pods = self._kubernetes, self._kubernetes.get("pods", "-n", namespace, "-l", "app=web")
        assert len({pod["spec"]["nodeName"] for pod in pods}) == 2
        fields = {"local": {"internalTrafficPolicy": "Local"}, "sticky": {"sessionAffinity": "ClientIP"}, "any": {}}
        targets = {"http": 8080, "tcp": 8081}  # At the first port, the policies about paths deny all TCP.
        ports = {name: [{"name": name, "port": 80, "targetPort": target}] for name, target in targets.items()}
        services = {
            f"{name}-{protocol}": {"selector": {"app": "web"}, "ports": ports[protocol], **spec}
            for name, spec in fields.items()
            for protocol in ports
        }
        self._apply(*(document("v1", "Service", namespace, name, spec=spec) for name, spec in services.items()))

        def list_responding(caller, service):
            curl = "curl", "-s", "-m5", "-w%header{pod} ", "-HConnection:close", f"http://{service}/?[1-16]"
            return set(kubernetes.kubectl("exec", "-n", namespace, caller, "-c", "app", "--", *curl).split())

        names = [pod["metadata"]["name"] for pod in pods]
        for protocol in ports:
            kubernetes.until(lambda p=protocol: list_responding(names[0], f"any-{p}") == set(names), "all Pods respond")
            for name in names:
                kubernetes.until(lambda n=name, p=protocol: list_responding(n, f"local-{p}") == {n}, "calls stay local")
                kubernetes.until(lambda n=name, p=protocol: len(list_responding(n, f"sticky-{p}")) == 1, "calls stick")
        kubernetes.kubectl("delete", "service", "-n", namespace, *services)

    def deny(self, name, path):
        """Let a policy deny a path in each namespace."""
        spec = {"action": "DENY", "rules": [{"to": [{"operation": {"paths": [path], "ports": ["8080"]}}]}]}
        version = "security.istio.io/v1"
        self._apply(*(document(version, "AuthorizationPolicy", namespace, name, spec=spec) for namespace in MODES))

    def count(self, since, path):
        """The results of the calls that have begun since a time, by their clients' namespaces."""
        rows = {log.name: map(str.split, log.read_text().splitlines()) for log in self._logs.iterdir()}
        return {
            name: Counter(result for start, called, result in calls if called == path and float(start) >= since)
            for name, calls in sorted(rows.items())
        }

    def wait_for_calls(self, path=ALLOWED, status="200"):
        """Wait until the calls of all clients have had a status for some seconds."""

        def has_status():
            counts = self.count(time.time() - 5, path)
            assert [set(results) for results in counts.values()] == [{status}] * 3, counts
            return min(results[status] for results in counts.values()) >= 8

        self._kubernetes.until(has_status, f"calls of {path} get {status}")

    def expect_changes_to_arrive(self):
        """Deny a new path, and wait until every Pod of `web` refuses it."""
        path = f"/probe-{next(self._probes)}"
        self.deny("probe", path)
        for namespace in MODES:
            curl = "curl", "-s", "-m5", "-o/dev/null", "-w%{http_code} ", "-HConnection:close"
            words = "exec", "-n", namespace, "deployment/client", "-c", "app", "--", *curl, f"http://web{path}?[1-12]"
            self._kubernetes.until(
                lambda words=words: self._kubernetes.kubectl(*words).split() == ["403"] * 12,
                f"{namespace} has a change",
            )
        self.wait_for_calls()
