"""The flags and help texts of the commands in this package."""

from agent.cli.command import CLIENT, FORMAT, PARTITION, SERVER, Command, Flag

_HTTP = (CLIENT, SERVER, PARTITION)
_INDEXES = "Also show the Raft indexes."
_SHOW_META = Flag("meta", _INDEXES, "bool", False)
_DEFINITION = (
    Flag("default-policy-id", "ID of a policy in default that applies to all tokens of the namespace.", "list"),
    Flag("default-policy-name", "Name of a policy in default that applies to all tokens of the namespace.", "list"),
    Flag("default-role-id", "ID of a role in default that applies to all tokens of the namespace.", "list"),
    Flag("default-role-name", "Name of a role in default that applies to all tokens of the namespace.", "list"),
    Flag("description", "Description of the namespace.", default=None),
    FORMAT,
    Flag("max-instances", "Quota of service instances, including sidecars; 0 for none.", "count", None),
    Flag("max-key-bytes", "Quota of the bytes in keys and their values, such as 16MB; 0 for none.", default=None),
    Flag("max-other-bytes", "Quota of the bytes in all but keys; 0 derives it from -max-instances.", default=None),
    Flag("max-sessions", "Quota of sessions; 0 for none.", "count", None),
    Flag("meta", "Metadata of the namespace, as key=value.", "map"),
    Flag("name", "Name of the namespace: lower-case letters, digits and hyphens. Required."),
    Flag("show-meta", _INDEXES, "bool", False),
)

GROUPS = {
    "namespace": (
        "Manages namespaces",
        """
Manages namespaces, each of which has its own services, keys, sessions, tokens and configuration entries.

    $ lictor namespace create -name=shop
    $ lictor kv put -namespace=shop color blue
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "namespace create": Command(
        ".definitions",
        "create",
        "Creates a namespace",
        _DEFINITION,
        """
Creates a namespace, or replaces the definition of an existing one. The first one enables namespaces for good; if that
is not safe yet, the error names what stands against it.

    $ lictor namespace create -name=shop -description="The shop's team" -default-policy-name=discover
""",
        "",
        _HTTP,
        "Error creating namespace",
    ),
    "namespace delete": Command(
        ".definitions",
        "delete",
        "Deletes a namespace with all its contents",
        (),
        """
Deletes a namespace in all datacenters, with its services, keys, sessions, tokens and entries. Writes into it are
refused at once; it is listed with the time of its deletion until its contents are gone.
""",
        "NAME",
        _HTTP,
        "Error deleting namespace",
        mixed=True,
    ),
    "namespace list": Command(
        ".definitions",
        "list_all",
        "Lists the namespaces",
        (FORMAT, _SHOW_META),
        "Lists the namespaces that the token may read.",
        "",
        _HTTP,
        "Error listing namespaces",
    ),
    "namespace read": Command(
        ".definitions",
        "read",
        "Shows a namespace",
        (FORMAT, _SHOW_META, Flag("usage", "Also show what counts against the quotas.", "bool", False)),
        "Shows the definition of a namespace, and with -usage how much it has in this datacenter.",
        "NAME",
        _HTTP,
        "Error reading namespace",
        mixed=True,
    ),
    "namespace update": Command(
        ".definitions",
        "update",
        "Changes a namespace",
        (
            *_DEFINITION,
            Flag("merge-acls", "Add the default policies and roles to the existing ones.", "bool", False),
            Flag("merge-meta", "Add the metadata to the existing metadata.", "bool", False),
        ),
        """
Changes the given parts of a namespace, and keeps the others. To remove all metadata or all defaults, use `lictor
namespace write`. Changing quotas needs operator:write, and changing defaults needs acl:write in default.

    $ lictor namespace update -name=shop -max-key-bytes=16MB -max-instances=200
    $ lictor namespace update -name=shop -merge-meta -meta=owner=payments
""",
        "",
        _HTTP,
        "Error updating namespace",
    ),
    "namespace write": Command(
        ".definitions",
        "write",
        "Creates or replaces a namespace from a file",
        (FORMAT, _SHOW_META),
        """
Writes the definition of a namespace from a file in HCL or JSON, or from standard input for -.

    $ echo 'name = "shop"' | lictor namespace write -
""",
        "FILE",
        _HTTP,
        "Error writing namespace",
        ("file",),
        mixed=True,
    ),
}
