"""The flags and help texts of the commands in this package."""

from agent.cli.command import Command, Flag

F = Flag
_SERVERS = (
    F("servers", "Names or addresses of the servers, separated by commas."),
    F("http-port", "HTTPS port of the servers.", "count", 8501),
    F("grpc-port", "gRPC port of the servers, which configures Envoy.", "count", 8503),
    F("datacenter", "Datacenter of the servers.", default="dc1"),
)
_LOGIN = F("auth-method", "Auth method for the service accounts of Pods.")
_METHOD = F(
    "auth-method",
    "Auth method for the service accounts of Pods. Kubernetes clusters that share servers each need their own.",
    default="kubernetes",
)
_CA = F("ca-file", "File with the servers' CA certificates. Without it, the connection uses no TLS.", names="file")
_KUBECONFIG = F(
    "kubeconfig", "Kubeconfig file. By default, the Pod's service account, or kubectl's file.", names="file"
)
_TRANSPARENT = F(
    "transparent",
    "Redirect all connections of Pods through their proxies, unless an annotation disables it. Without this flag, "
    "new installations do so for Pods that support it.",
    "bool",
    None,
)
_ACCOUNTS = F(
    "account-identities",
    "With mirrored namespaces or -replace, name the service account in the certificates of Pods. Set it to false "
    "while they call HTTP services of a Consul peer, or built-in proxies of lictor 0.6.",
    "bool",
    True,
)
_MIRRORING = (
    F(
        "mirror-namespaces",
        "Give each Kubernetes namespace a namespace of the same name. Without this flag, new installations do so.",
        "bool",
        None,
    ),
    F("mirror-prefix", "Prefix for the names of mirrored namespaces."),
    F(
        "destination-namespace",
        "Namespace for the services of all unmirrored Kubernetes namespaces.",
        default="default",
    ),
)
_METRICS = F("metrics", "Serve the metrics of all proxies for Prometheus, on port 20200.", "bool", False)
_GATEWAYS = F("gateways", "Serve the Gateways and Ingresses with lictor's class.", "bool", False)
_PEERING = F(
    "peering", "Reconcile PeeringAcceptors and PeeringDialers. This needs access to all Secrets.", "bool", False
)
_SERVICE_TYPES = "|ClusterIP|NodePort|LoadBalancer|"
_SHOW = F("show-in", "Namespace in which to create Services for the catalog's other services.")
_BEARER = F(
    "bearer-token-file",
    "File with the token of the Pod's service account.",
    default="/var/run/secrets/lictor/token",
    names="file",
)
_NUMBER = F("number", "Number of this proxy in the Pod, from 0; each listens on different ports.", "count", 0)
_PROXIES = F(
    "proxies",
    "Where proxies run: pod (one in each Pod), node (one for all Pods of a node), or both (chosen by annotations).",
    default="pod",
    names="|pod|node|both|",
)
_PROXY_RESOURCE = F(
    "proxy-resource",
    "Default request or limit of sidecars, in place of requests.cpu=100m, requests.memory=128Mi, limits.cpu=2 or "
    "limits.memory=1Gi. Without an amount, as in limits.cpu=, they have none.",
    "list",
)
_NODE_REDIRECT = F(
    "node-redirect",
    "Let a process on each node redirect the connections of Pods with transparent proxies, so that these need no "
    "NET_ADMIN and can run under the restricted Pod Security Standard.",
    "bool",
    False,
)
_NETWORKS = F("networks", "Directory with the Pods' network namespaces.", default="/var/run/netns", names="file")
_LOG_LEVEL = F("log-level", "Lowest level to log.", default="info", names="|trace|debug|info|warn|error|")
_REPLACE = F(
    "replace",
    "Mesh whose labels and annotations give Pods a proxy: istio or linkerd. As there, calls to Pods are then allowed, "
    "also without TLS, until a policy says otherwise.",
    "list",
    names="|istio|linkerd|",
)
_IMAGE = (
    F("image", "Container image of lictor.", default="lictor"),
    F("image-pull-policy", "When nodes pull the image.", names="|Always|IfNotPresent|Never|"),
    F("image-pull-secret", "Secret for pulling the image, in the namespace of each Pod that runs it.", "list"),
)
_NAMESPACE = F("namespace", "Namespace of the installation.", default="lictor")
_SERVER_METRICS = F(
    "server-metrics", "Let Prometheus read the servers' metrics without a token, on port 8504.", "bool", False
)
_SERVER_CONFIG = F("config-dir", "Directory for keys and configuration.", default="/tmp", names="file")

GROUPS = {
    "kubernetes": (
        "Connects Kubernetes with the cluster",
        """
Installs lictor in Kubernetes, registers Pods in the catalog, and adds their proxies.

    $ lictor kubernetes manifests | kubectl apply -f -
    $ lictor kubernetes inject -servers=10.0.0.1 -f shop.yaml | kubectl apply -f -
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "kubernetes manifests": Command(
        ".controller",
        "manifests",
        "Prints the manifests of an installation",
        (
            F("api-gateway-replicas", "Number of Pods of each Gateway and IngressClass.", "count", 2),
            F("api-url", "Address at which servers outside the cluster reach the API server, to verify Pods."),
            _METHOD,
            F("backup-interval", "Time between two snapshots, such as 1h, which are kept on a volume of their own."),
            F("controllers", "Number of controllers.", "count", 2),
            F("datacenter", "Name of the datacenter.", default="dc1"),
            F("gateway-replicas", "Number of Pods of each mesh, ingress and terminating gateway.", "count", 1),
            _GATEWAYS,
            *_IMAGE,
            F("ingress-gateway", "Name of an ingress gateway to run.", "list"),
            F("ingress-port", "Port of the ingress gateways' Services. By default, 8080 and 8443.", "list"),
            F("ingress-service", "Type of the ingress gateways' Services.", default="ClusterIP", names=_SERVICE_TYPES),
            F("inject-all", "Add a proxy to every Pod unless its annotation disables it.", "bool", False),
            F("mesh-gateway", "Run a mesh gateway, through which other clusters call this one.", "bool", False),
            F(
                "mesh-gateway-address",
                "HOST:PORT at which other clusters reach the mesh gateway. By default, its Service's address.",
            ),
            F(
                "mesh-gateway-service",
                "Type of the mesh gateway's Service.",
                default="LoadBalancer",
                names=_SERVICE_TYPES,
            ),
            _METRICS,
            _NAMESPACE,
            F("network-policies", "Add NetworkPolicies for the namespace of the installation.", "bool", False),
            F("node-apparmor", "Let AppArmor confine the DaemonSets. false needs Kubernetes 1.30.", "bool", True),
            F("node-selinux-type", "SELinux type of the DaemonSets' containers, such as spc_t."),
            _PEERING,
            _NODE_REDIRECT,
            _PROXIES,
            _PROXY_RESOURCE,
            _REPLACE,
            F("server-address", "Address of a server outside the cluster, with -servers=0.", "list"),
            _SERVER_METRICS,
            F("servers", "Number of servers in the cluster, each on its own node; 0: none.", "count", 3),
            _SHOW,
            F("storage", "Size of each server's disk.", default="10Gi"),
            F("storage-class", "Storage class of the servers' disks. By default, the cluster's."),
            F("sync", "Also register Services outside the mesh in the catalog.", "bool", False),
            F("terminating-gateway", "Name of a terminating gateway to run.", "list"),
            F("terminating-secret", "Secret to mount in terminating gateways at /consul/userconfig/NAME.", "list"),
            _TRANSPARENT,
            *_MIRRORING,
            _ACCOUNTS,
        ),
        about="""
Prints all objects of an installation: read it, store it in Git, or pipe it into kubectl. It contains no
secrets; the first server creates them in the cluster. With the same flags, the second command uninstalls lictor, and
keeps its data. Without the selector it would delete the namespace and the definitions, and with them all volumes, keys
and documents.

    $ lictor kubernetes manifests | kubectl apply -f -
    $ lictor kubernetes manifests | kubectl delete --ignore-not-found -l '!lictor.io/keep' -f -
""",
    ),
    "kubernetes chart": Command(
        ".controller",
        "chart",
        "Writes the installation as a Helm chart",
        arguments="DIRECTORY",
        about="""
The chart contains the manifests of `lictor kubernetes manifests`. Its values are named as in consul-k8s.

    $ lictor kubernetes chart lictor-chart
    $ helm install lictor ./lictor-chart --namespace lictor --create-namespace --set server.replicas=1
""",
    ),
    "kubernetes purge": Command(
        ".leftovers",
        "purge",
        "Deletes the volumes, keys and documents that an uninstalled lictor has left",
        (_KUBECONFIG, _NAMESPACE, F("yes", "Do not ask for confirmation.", "bool", False)),
        about="""
Uninstalling keeps the volumes of servers and backups, the Secrets with the keys, and lictor's resource definitions with
the documents of all namespaces, so that a new installation continues with them. This command lists them, and deletes
them once you confirm.
""",
    ),
    "kubernetes protect": Command(
        ".leftovers",
        "protect",
        "Keeps an upgrade from deleting the Secrets of 0.8 or earlier",
        (_KUBECONFIG, _NAMESPACE),
        about="""
Those releases had the Secrets in their manifests, and later ones do not. This command annotates them, so that Helm,
Argo CD and Flux leave them alone. The chart runs it as a hook; run it yourself before any other upgrade that prunes.
""",
    ),
    "kubernetes inject": Command(
        ".controller",
        "inject",
        "Adds proxies to the Pods in manifests, as the webhook does",
        (
            F("f", "File with manifests, or - for standard input.", "list", names="file"),
            *_IMAGE,
            *_SERVERS,
            _CA,
            _LOGIN,
            _NODE_REDIRECT,
            _PROXIES,
            _PROXY_RESOURCE,
            _REPLACE,
            F("transparent", "Redirect all connections of Pods, unless an annotation disables it.", "bool", False),
        ),
        about="""
Use this if you may not install webhooks. It adds proxies to Pods, Deployments and the like, unless the annotation
consul.hashicorp.com/connect-inject disables it, and prints all other manifests unchanged.

    $ lictor kubernetes inject -servers=10.0.0.1 -ca-file=ca.crt -auth-method=kubernetes -f shop.yaml > injected.yaml
""",
    ),
    "kubernetes controller": Command(
        ".controller",
        "controller",
        "Runs the controller, which adds proxies to Pods and keeps the catalog up to date",
        (
            F(
                "api-url",
                "Address at which the servers reach the API server. By default, the one that this command uses.",
            ),
            _CA,
            F(
                "gateway-pods",
                "JSON object for the Pods of Gateways and IngressClasses, with any of replicas, resources, "
                "nodeSelector, tolerations and priorityClassName.",
            ),
            _GATEWAYS,
            F("inject-all", "Add a proxy to every Pod unless its annotation disables it.", "bool", False),
            *_IMAGE,
            _KUBECONFIG,
            F("log-json", "Log as JSON.", "bool", False),
            _LOG_LEVEL,
            _METRICS,
            F("namespace", "Namespace of the controller's own objects. By default, that of its Pod."),
            F(
                "own-servers",
                "The servers belong to this installation: keep a copy of their mesh's CA in a Secret.",
                "bool",
                False,
            ),
            _PEERING,
            F("port", "Port of the webhook.", "count", 8443),
            _NODE_REDIRECT,
            _PROXIES,
            _PROXY_RESOURCE,
            _REPLACE,
            _SERVER_METRICS,
            *_SERVERS,
            _SHOW,
            F("sync", "Also register Services outside the mesh in the catalog.", "bool", False),
            F("sync-prefix", "Prefix for the names of synced Services in the catalog."),
            F("sync-tag", "Tag for synced Services in the catalog.", default="k8s"),
            F("token-file", "File with a management token.", names="file"),
            F("token-review", "Directory with the service account that may verify the tokens of Pods.", names="file"),
            _TRANSPARENT,
            *_MIRRORING,
            _ACCOUNTS,
            _METHOD,
        ),
        about="""
The manifests run this command. If several controllers run, all serve the webhook, and one updates the catalog.
""",
    ),
    "kubernetes server": Command(
        ".server_pod",
        "start",
        "Runs a server of the cluster in a Pod",
        (
            _SERVER_CONFIG,
            F("data-dir", "Directory for data.", default="/data", names="file"),
            F("datacenter", "Name of the datacenter.", default="dc1"),
            F("expect", "Number of servers; 0: the replicas of the StatefulSet.", "count", 0),
            _KUBECONFIG,
        ),
        arguments="[flags of lictor agent]",
        child=True,
        about="""
The manifests run this command. The first server creates the certificate authority for TLS, the gossip key and the first
token, and stores them in a Secret. Each server has a copy on its volume, from which it restores a deleted Secret.
""",
    ),
    "kubernetes stop-server": Command(
        ".server_pod",
        "stop",
        "Waits until the server in this Pod may be stopped",
        (_SERVER_CONFIG, _KUBECONFIG),
        about="""
The manifests run this command before a server stops. If the StatefulSet has fewer replicas now, it takes the surplus
servers out of the cluster, so that the others keep their quorum.
""",
    ),
    "kubernetes proxy": Command(
        ".pod_proxy",
        "run",
        "Runs the proxy of a Pod",
        (
            *_SERVERS,
            _LOGIN,
            _BEARER,
            F(
                "ca-file",
                "File with the servers' CA certificates. By default, they are read from CONSUL_CACERT_PEM.",
                names="file",
            ),
            F("envoy-binary", "Envoy's binary. By default, the installed one.", names="file"),
            F("grpc-dir", "Run no Envoy, but serve a gRPC program from this directory.", names="file"),
            F("metrics-path", "Path for Prometheus.", default="/metrics"),
            F("metrics-port", "Port for Prometheus, unless the proxy's configuration has one; 0: none.", "count", 0),
            _NUMBER,
            F("service-metrics", "Port and path of the Pod's own metrics, to append to the proxy's."),
            F("service", "Name of the service, in a Pod with several services."),
            F("short-stats-tags", "Default of envoy_short_stats_tags in the proxy's configuration.", "bool", False),
        ),
        arguments="[flags of Envoy]",
        child=True,
        about="""
Pods with a proxy run this command. It logs in with the Pod's service account, waits until the Pod is in the catalog,
and then runs Envoy.
""",
    ),
    "kubernetes node-proxy": Command(
        ".node_proxy",
        "run",
        "Runs the proxy of all Pods of a node",
        (
            *_SERVERS,
            _CA,
            F("envoy-binary", "Envoy's binary. By default, the installed one.", names="file"),
            _LOG_LEVEL,
            F("metrics-port", "Port for Prometheus, with the metrics of all these proxies; 0: none.", "count", 0),
            _NETWORKS,
            F(
                "state",
                "Directory in which the list of Pods is kept across restarts.",
                default="/run/lictor-proxy",
                names="file",
            ),
        ),
        arguments="[flags of Envoy]",
        child=True,
        about="""
The manifests run this command on each node with -proxies=node. Each Pod has its own identity, and listeners in its own
network namespace.
""",
    ),
    "kubernetes join-node": Command(
        ".node_proxy",
        "join",
        "Connects this Pod to its node's proxy, and waits until the proxy serves it",
        (_LOGIN, _BEARER),
    ),
    "kubernetes redirector": Command(
        ".redirector",
        "run",
        "Redirects the connections of a node's new Pods to their proxies",
        (_LOG_LEVEL, _NETWORKS),
        about="""
The manifests run this command on each node with -node-redirect. It loads rules once into the network namespace of each
Pod that asks, and never into its own, which must be the node's.
""",
    ),
    "kubernetes await-redirect": Command(
        ".pod_redirect",
        "run",
        "Waits until the node's redirector has redirected this Pod's connections",
        (
            F("exclude-inbound-port", "Port of the Pod that is reached without the proxy.", "list"),
            F("exclude-outbound-cidr", "Address or network that is called without the proxy.", "list"),
            F("exclude-outbound-port", "Port that is called without the proxy.", "list"),
            F("exclude-uid", "Numeric ID of a user whose calls bypass the proxy.", "list"),
            F(
                "tcp-probe",
                "PORT:TARGET. Connecting to PORT succeeds if a program listens at TARGET, but no data passes.",
                "list",
            ),
        ),
    ),
    "kubernetes await-proxy": Command(
        ".pod_wait",
        "await_proxy",
        "Waits until this Pod's proxies are running",
        (F("number", "Number of the last proxy to wait for, from 0.", "count", 0),),
    ),
}
