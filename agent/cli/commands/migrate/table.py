"""The flags and help texts of the commands in this package."""

from agent.cli.command import BOTH, FORMAT, Command, Flag

GROUPS = {
    "migrate": (
        "Helps you move from Consul",
        """
Prepares the replacement of Consul by lictor. docs/migration.md describes all steps.

    $ lictor migrate check /etc/consul.d
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "migrate check": Command(
        ".check",
        "check",
        "Checks whether Consul, Istio or Linkerd can be replaced by lictor",
        (
            Flag("back", "Check what a return from lictor to Consul 1.16 would lose.", "bool", False),
            Flag("config-format", "Format of the files, regardless of their names.", names="|hcl|json|"),
            Flag("data-dir", "Data directory of a stopped Consul server, to check as well.", names="file"),
            Flag("default-namespace", "Namespace of the manifests that name none, as in kubectl apply -n."),
            FORMAT,
            Flag("kubeconfig", "Kubeconfig file of the cluster to check. By default, kubectl's.", names="file"),
            Flag("kubernetes", "Check a Kubernetes cluster, or the given manifests, and not Consul.", "bool", False),
            Flag("offline", "Check files only, without asking an agent.", "bool", False),
            Flag("snapshot", "Check the return with this snapshot, without asking an agent.", names="file"),
        ),
        """
Checks the settings and state of a running Consul, and the given configuration files. It lists what you must
change before lictor can replace Consul, and what will differ. It changes nothing.

Given manifests in YAML (- for standard input), or with -kubernetes, it lists what would behave otherwise than under
Istio or Linkerd.

With -back, it lists the entries, fields, tokens, roles, services and keys of a lictor cluster that Consul 1.16 does not
support. Those that restrict access, or without which calls or queries fail, need a change first. This reads a snapshot,
so the token needs acl:write.

The exit code is 0 if nothing has to be changed first, 2 if something does, and 1 if not everything could be checked.

    $ lictor migrate check /etc/consul.d
    $ lictor migrate check -format=json -http-addr=10.0.0.1:8500
    $ lictor migrate check -offline -data-dir=/opt/consul
    $ lictor migrate check manifests/
    $ lictor migrate check -kubernetes
    $ lictor migrate check -back
""",
        "[FILE_OR_DIRECTORY...]",
        BOTH,
        "Error querying Consul",
        names=("file",),
    ),
}
