"""The flags and help texts of the commands in this package."""

from agent.cli.command import FORMAT, JSON_FORMAT, SINCE, TENANT, Command, Flag

_KINDS = (
    "|api-gateway|exported-services|file-system-certificate|http-route|ingress-gateway|inline-certificate|jwt-provider"
    "|mesh|proxy-defaults|sameness-group|service-defaults|service-intentions|service-resolver|service-router"
    "|service-splitter|tcp-route|terminating-gateway|trust-domain|workload-policy|"
)
_KIND = Flag("kind", "Kind of the entry, such as service-defaults.", names=_KINDS)
_NAME = Flag("name", "Name of the entry: a service, global for proxy-defaults, or mesh for mesh.", names="entry")
_CAS = Flag("cas", "Check-and-set: change the entry only if its index is still -modify-index.", "bool", False)
_INDEX = Flag("modify-index", "ModifyIndex that you last read, for -cas.", "count", 0)
_STRICT = Flag("strict", "Write nothing if part of a document cannot be translated.", "bool", False)

GROUPS = {
    "config": (
        "Manages configuration entries",
        """
Reads and writes the entries that configure services and the mesh for the whole cluster.

    $ lictor config write web.hcl
    $ lictor config read -kind=service-defaults -name=web
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "config apply": Command(
        ".apply",
        "apply",
        "Makes the cluster's configuration entries match a directory",
        (
            Flag("dry-run", "Only show what would change, and which observed calls it would deny.", "bool", False),
            Flag("exit-code", "With -dry-run: exit with 2 if something would change.", "bool", False),
            Flag("force", "Replace entries of another -owner, and denials that were written by hand.", "bool", False),
            Flag(
                "owner",
                "Name that identifies the directory. Directories that are applied separately need different names.",
                default="default",
            ),
            Flag(
                "prune",
                "Remove entries that an earlier apply wrote and the directory no longer contains.",
                "bool",
                False,
            ),
            SINCE,
            _STRICT,
        ),
        """
Reads all files in a directory and its subdirectories (HCL, JSON, YAML), with entries or with documents for `lictor
config write`. It shows how they differ from the cluster's entries and writes the differences, in an order that keeps
the entries consistent at every step.

-prune removes only what an earlier apply with the same -owner wrote; such entries have applied-by in their Meta. The
exit code is 0 if the cluster now has the directory's entries. It is 1 if there is an error in them, and then nothing is
written. All entries must be in the namespace default.

    $ lictor config apply -dry-run entries/
    $ lictor config apply -prune -owner=shop entries/
""",
        "DIRECTORY",
        TENANT,
        "Error applying config entries",
        ("file",),
    ),
    "config delete": Command(
        ".entries",
        "delete",
        "Deletes a configuration entry",
        (
            _CAS,
            Flag("filename", "File with the entry or documents, instead of -kind and -name.", names="file"),
            _INDEX,
            _KIND,
            _NAME,
        ),
        """
Deletes an entry. A missing entry is not an error.

    $ lictor config delete -kind=service-defaults -name=web
    $ lictor config delete -filename=web.hcl
    $ lictor config delete -kind=service-defaults -name=web -cas -modify-index=26
""",
        "",
        TENANT,
        "Error deleting config entry",
    ),
    "config list": Command(
        ".entries",
        "list_entries",
        "Lists the configuration entries of a kind",
        (
            FORMAT,
            Flag("documents", "List documents from other meshes, instead of entries.", "bool", False),
            Flag("filter", "Only entries that match this expression; for service-defaults only."),
            _KIND,
        ),
        """
Lists the names of all entries of a kind. With -documents, it lists the documents from other meshes, and the entries
that each of them creates.

    $ lictor config list -kind=service-defaults -filter='Protocol == http'
    $ lictor config list -kind=service-router -namespace='*'
    $ lictor config list -documents
""",
        "",
        TENANT,
        "Error listing config entries",
    ),
    "config read": Command(
        ".entries",
        "read",
        "Shows a configuration entry",
        (JSON_FORMAT, _KIND, _NAME),
        """
Prints an entry as JSON, with its indexes.

    $ lictor config read -kind=proxy-defaults -name=global
""",
        "",
        TENANT,
        "Error reading config entry",
    ),
    "config write": Command(
        ".entries",
        "write",
        "Writes a configuration entry",
        (
            _CAS,
            Flag(
                "dry-run", "Only show the resulting entries, and which observed calls they would deny.", "bool", False
            ),
            Flag("force", "Let documents replace entries that were written by hand.", "bool", False),
            _INDEX,
            SINCE,
            _STRICT,
        ),
        """
Writes the entry in a file (HCL, JSON or YAML), or from standard input if the file is -. It replaces the entry of the
same kind and name in its namespace, which is its Namespace field or else -namespace. With -cas, nothing is written if
the entry has changed, and the exit code is 1.

The file may also contain documents from other meshes: Istio's VirtualService, DestinationRule, Gateway, ServiceEntry,
WorkloadEntry, WorkloadGroup, Sidecar, AuthorizationPolicy, PeerAuthentication and RequestAuthentication; SMI's
TrafficSplit, TrafficTarget and HTTPRouteGroup; Linkerd's Server, its authorizations, routes and ServiceProfile;
the Gateway API's Gateway, HTTPRoute, GRPCRoute and TCPRoute; and the
custom resources of consul-k8s. They are translated into entries with the same effect, and parts without a counterpart
are reported.

Istio's security documents and a TrafficTarget become workload-policy entries, or intentions where older agents, a
Connect-native service, the token's permissions or existing intentions require that.

    $ lictor config write web.hcl
    $ lictor config write -cas -modify-index=26 web.hcl
    $ lictor config write -dry-run virtual-service.yaml
""",
        "FILE",
        TENANT,
        "Error writing config entry",
        ("file",),
    ),
}
