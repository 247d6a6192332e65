"""The flags and help texts of the commands in this package."""

from agent.cli.command import BOTH, CLIENT, ENCRYPT_TO, FORMAT, IDENTITY_FILE, TENANT, Command, Flag

GROUPS = {
    "operator": (
        "Manages the servers",
        """
Manages Raft, autopilot and other functions of the servers.

    $ lictor operator raft list-peers
    $ lictor operator autopilot state
""",
    ),
    "operator autopilot": (
        "Manages autopilot",
        """
Shows and changes the settings of autopilot, which decides who votes and removes dead servers.

    $ lictor operator autopilot state
    $ lictor operator autopilot set-config -cleanup-dead-servers=false
""",
    ),
    "operator feature": (
        "Manages feature gates",
        """
Shows and changes feature gates, which enable or disable single features in the whole datacenter.

    $ lictor operator feature list
    $ lictor operator feature set peering-multiport-upstreams disabled
""",
    ),
    "operator raft": (
        "Manages Raft peers",
        """
Shows and changes which servers take part in Raft.

    $ lictor operator raft list-peers
""",
    ),
    "operator retention": (
        "Manages key history and the removal of dead nodes",
        """
Shows and changes how much key history the datacenter keeps, and how long it keeps dead nodes and services.

    $ lictor operator retention set -key-history=16MB -dead-nodes=24h
""",
    ),
    "operator usage": (
        "Counts nodes, services and instances",
        """
Counts nodes, services and their instances.

    $ lictor operator usage instances -all-datacenters
""",
    ),
    "snapshot": (
        "Saves and restores the cluster's state",
        """
Saves the whole state of the cluster in one file, restores it, and shows what a file contains.

    $ lictor snapshot save backup.snap
    $ lictor snapshot inspect backup.snap
    $ lictor snapshot restore backup.snap
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "limit": Command(
        ".limit",
        "limit",
        "Rate-limits a client",
        (
            Flag("caller", "Accessor ID of a token, or an address, as `lictor top` shows it."),
            Flag("end", "End the limit with this name."),
            Flag("for", "How long the limit lasts; 0 for no expiry.", "duration", 3600 * 10**9),
            FORMAT,
            Flag("key", "Prefix of the keys."),
            Flag("method", "RPC method, such as KVS.List, or the part before the dot."),
            Flag("name", "Name of the limit; by default, it is derived from what the limit matches."),
            Flag(
                "namespace",
                "Namespace of the calls; a call that names none counts for that of its token. -key and -service are"
                " those of this namespace, or else of CONSUL_NAMESPACE or default; * stands for every namespace.",
                names="namespace",
            ),
            Flag("rate", "Calls per second that each server accepts.", default="1"),
            Flag("service", "Name of the service that is queried."),
        ),
        """
Limits the calls that match all of -caller, -method, -namespace, -key and -service that you set, on all servers at once.
Further calls get status 429, with the time to wait in Retry-After. Without these flags, it lists the limits.

Health updates, session renewals, certificates, and this command itself are never limited. The limits are
configuration entries of the kind rate-limit.

    $ lictor limit -caller=10.0.0.7
    $ lictor limit -key=config/ -rate=20 -for=10m
    $ lictor limit -namespace=staging -rate=200 -for=0
    $ lictor limit -end=10.0.0.7
""",
        "",
        BOTH,
        "Error limiting calls",
    ),
    "operator autopilot get-config": Command(
        ".servers",
        "get_autopilot",
        "Shows autopilot's settings",
        (FORMAT,),
        "Shows the settings of autopilot.",
        "",
        BOTH,
        "Error querying Autopilot configuration",
    ),
    "operator autopilot set-config": Command(
        ".servers",
        "set_autopilot",
        "Changes autopilot's settings",
        (
            Flag("cleanup-dead-servers", "Remove servers that stay failed.", "bool", None),
            Flag("disable-upgrade-migration", "Let servers vote regardless of their version.", "bool", None),
            Flag(
                "last-contact-threshold",
                "Longest time without contact with the leader for a healthy server, such as 200ms.",
                "duration",
                None,
            ),
            Flag(
                "max-trailing-logs",
                "Number of log entries by which a healthy server may trail the leader.",
                "count",
                None,
            ),
            Flag("min-quorum", "Dead servers are removed only while this many voters remain.", "count", None),
            Flag(
                "redundancy-zone-tag",
                "Node metadata key that holds the redundancy zone; one server per zone votes.",
                default=None,
            ),
            Flag("server-stabilization-time", "How long a new server must be healthy to get a vote.", "duration", None),
            Flag(
                "upgrade-version-tag",
                "Node metadata key that holds a version, or lictor-version; the newest servers take over together.",
                default=None,
            ),
        ),
        """
Changes the given settings and keeps the others. If someone else changes them at the same time, nothing changes.

    $ lictor operator autopilot set-config -last-contact-threshold=500ms
""",
        "",
        BOTH,
        "Error setting Autopilot configuration",
    ),
    "operator autopilot state": Command(
        ".servers",
        "autopilot_state",
        "Shows the health of the servers",
        (FORMAT,),
        "Shows which servers are healthy, which vote, and how many more may fail.",
        "",
        BOTH,
        "Error querying Autopilot state",
    ),
    "operator feature get": Command(
        ".features",
        "get",
        "Shows a feature gate",
        (FORMAT,),
        "Shows whether a feature is enabled, and why.",
        "NAME",
        BOTH,
        "Error reading feature gate",
        mixed=True,
    ),
    "operator feature list": Command(
        ".features",
        "list_all",
        "Lists the feature gates",
        (FORMAT,),
        "Lists all feature gates, and whether the features are enabled.",
        "",
        BOTH,
        "Error listing feature gates",
    ),
    "operator feature set": Command(
        ".features",
        "change",
        "Enables or disables a feature",
        (Flag("cas", "Only change the gate if its policy index is still this."), FORMAT),
        """
Enables or disables a feature in the whole datacenter, at once and without restarts.

Enabling namespaces, which is for good, accepts the policies and intentions that `lictor namespace create` names as
obstacles. It still needs all agents to run lictor 0.7 or later.

    $ lictor operator feature set peering-multiport-upstreams disabled
""",
        "NAME enabled|disabled",
        BOTH,
        "Error setting feature gate",
        mixed=True,
    ),
    "operator raft list-peers": Command(
        ".servers",
        "raft_peers",
        "Lists the Raft peers",
        (FORMAT,),
        "Lists the servers in Raft, with the leader and the voters. Use -stale while there is no leader.",
        "",
        BOTH,
        "Error getting peers",
    ),
    "operator raft recover": Command(
        ".recover",
        "recover",
        "Recovers from the permanent loss of a quorum",
        (
            Flag("data-dir", "Data directory of a stopped server to recover.", names="file"),
            Flag("inspect", "Only show the state of the servers.", "bool", False),
            Flag("yes", "Do not ask for confirmation.", "bool", False),
        ),
        """
Use this when the data of a quorum of the servers is lost for good. The survivor with the most complete log continues,
and the others join it automatically. The command shows the state of the servers and explains everything before it acts.

    $ lictor operator raft recover

With -data-dir, it needs no running agent: it prepares a stopped server to continue alone.

    $ lictor operator raft recover -data-dir=/var/lib/lictor -inspect
""",
        "",
        BOTH,
        "Error recovering",
    ),
    "operator raft remove-peer": Command(
        ".servers",
        "raft_remove",
        "Removes a server from Raft",
        (Flag("address", "Address of the server, as IP:port."), Flag("id", "ID of the server.")),
        """
Removes a lost server from Raft. If it is still a member of the cluster, use `lictor leave` there, or
`lictor force-leave`.

    $ lictor operator raft remove-peer -id=9d3f…
""",
        "",
        BOTH,
        "Error removing peer",
    ),
    "operator raft transfer-leader": Command(
        ".servers",
        "raft_transfer",
        "Transfers leadership to another server",
        (Flag("id", "ID of the new leader. By default, the server with the most complete log."),),
        "Makes the leader hand over to another server, for instance before you stop it.",
        "",
        BOTH,
        "Error transferring leadership",
    ),
    "operator retention get": Command(
        "agent.cli.commands.kv.history",
        "get_retention",
        "Shows the retention settings",
        (FORMAT,),
        "Shows how much key history is kept, and how long dead nodes and services are kept; 0 means disabled.",
        "",
        BOTH,
        "Error querying the retention settings",
    ),
    "operator retention set": Command(
        "agent.cli.commands.kv.history",
        "set_retention",
        "Changes the retention settings",
        (
            Flag("dead-nodes", "Remove nodes that have been dead for this long; 0 disables it.", "duration", None),
            Flag(
                "dead-services",
                "Remove services that have been critical for this long; 0 disables it.",
                "duration",
                None,
            ),
            Flag("key-history", "Size of the key history, up to 64MB; 0 disables it.", default=None),
            Flag("key-history-prefix", 'Only keep the history below this prefix, "" for all.', "list"),
        ),
        """
Changes the given settings in the whole datacenter, and keeps the others.
Reducing the size or changing the prefixes deletes the history.

    $ lictor operator retention set -key-history=16MB -key-history-prefix=config/
    $ lictor operator retention set -dead-nodes=24h -dead-services=2h
""",
        "",
        BOTH,
        "Error changing the retention settings",
    ),
    "operator takeover": Command(
        ".takeover",
        "take_over",
        "Completes the move from Consul: lictor's servers elect a leader",
        (
            FORMAT,
            Flag("inspect", "Only show the servers and what prevents a takeover.", "bool", False),
            Flag("yes", "Do not ask for confirmation.", "bool", False),
        ),
        """
Completes the move of a running cluster from Consul to lictor. Until now lictor's servers followed a Consul server; now
they elect their own leader, and keep all data. The command checks first whether everything is ready, and explains what
will happen before it acts.

    $ lictor operator takeover -inspect
    $ lictor operator takeover
""",
        "",
        BOTH,
        "Error taking over",
    ),
    "operator usage instances": Command(
        ".usage",
        "instances",
        "Counts nodes, services and instances",
        (
            FORMAT,
            Flag("all-datacenters", "Count in all datacenters.", "bool", False),
            Flag("billable", "Only plain services, without proxies and gateways.", "bool", False),
            Flag("connect", "Only instances in the service mesh.", "bool", False),
        ),
        "Counts the nodes, services and instances of the agent's datacenter, or of all, in each namespace.",
        "",
        BOTH,
        "Error fetching usage information",
    ),
    "top": Command(
        ".top",
        "top",
        "Shows which clients load the servers most",
        (
            Flag(
                "by",
                "Group only by caller, method, namespace or target.",
                "list",
                names="|caller|method|namespace|target|",
            ),
            FORMAT,
            Flag("namespace", "List only the calls of this namespace. By default, all.", names="namespace"),
            Flag("once", "Print the load once, instead of refreshing it.", "bool", False),
            Flag("server", "Query only the server with this name. By default, all."),
        ),
        """
Shows the callers of the last few seconds, by their share of the servers' CPU time: the accessor ID of their token or
their address, the method, the key prefix or the service, and the share of bytes. It works without a leader, too.

A call that names no namespace counts for that of its token. An asterisk stands for many small callers, targets or
namespaces together. A server's internal work is not listed.

    $ lictor top
    $ lictor top -once -by=caller -server=server-1
    $ lictor top -by=namespace
""",
        "",
        (CLIENT,),
        "Error reading the load",
    ),
    "snapshot agent": Command(
        "agent.snapshot_agent.daemon",
        "agent",
        "Saves snapshots regularly",
        (
            Flag("aws-access-key-id", "Access key for S3; by default, it is looked up as AWS's tools do."),
            Flag("aws-iam-endpoint", "Accepted for compatibility."),
            Flag("aws-role-arn", "Role to assume for S3."),
            Flag("aws-role-session-name", "Name of the role's session."),
            Flag("aws-s3-bucket", "Bucket for snapshots; replaces -local-path."),
            Flag("aws-s3-enable-kms", "Let S3 encrypt snapshots with a KMS key.", "bool", False),
            Flag("aws-s3-endpoint", "URL of an S3-compatible store. Also set by AWS_S3_ENDPOINT."),
            Flag("aws-s3-force-path-style", "Put the bucket into the path, not the host name.", "bool", False),
            Flag("aws-s3-key-prefix", "Prefix of the objects' keys (consul-snapshot)."),
            Flag("aws-s3-kms-key", "KMS key to use instead of the default one."),
            Flag("aws-s3-region", "Region of the bucket."),
            Flag("aws-s3-server-side-encryption", "Let S3 encrypt snapshots with its own keys.", "bool", False),
            Flag("aws-s3-static-snapshot-name", "Object key to use for every snapshot, in a versioned bucket."),
            Flag("aws-secret-access-key", "Secret of -aws-access-key-id."),
            Flag("aws-session-token", "Session token for -aws-access-key-id, if it is temporary."),
            Flag("aws-sts-endpoint", "URL of the service for temporary credentials."),
            Flag("aws-web-identity-token-file", "File with the token for -aws-role-arn.", names="file"),
            Flag("azure-blob-account-key", "Key of the storage account; by default, the host's identity is used."),
            Flag("azure-blob-account-name", "Azure storage account."),
            Flag("azure-blob-container-name", "Container for snapshots; replaces -local-path."),
            Flag("azure-blob-endpoint", "URL of the account's blobs, if it differs from the environment's default."),
            Flag("azure-blob-environment", "Azure's cloud, such as AZURECHINACLOUD (AZUREPUBLICCLOUD)."),
            Flag("azure-blob-service-principal-id", "Client ID of a service principal, in place of the account's key."),
            Flag("azure-blob-service-principal-secret", "Secret of the service principal."),
            Flag("azure-blob-tenant-id", "Tenant of the service principal."),
            Flag("check", "Check the settings of a schedule by saving one snapshot, and exit.", "bool", False),
            Flag("config-dir", "Directory with JSON configuration files.", "list", names="file"),
            Flag("config-file", "JSON configuration file.", "list", names="file"),
            Flag("deregister-after", "Time after which the service of a dead agent is removed; 0: never (72h)."),
            ENCRYPT_TO,
            Flag("gcs-bucket", "Google Cloud Storage bucket for snapshots; replaces -local-path."),
            Flag("interval", "Time between two snapshots; 0: take a single one and exit (1h)."),
            Flag("local-path", "Directory for snapshots (the working directory).", names="file"),
            Flag("local-scratch-path", "Directory for temporary files (the system's default).", names="file"),
            Flag("lock-key", "Key of the lock that only one agent holds (consul-snapshot/lock)."),
            Flag("log-level", "Lowest level to log: trace, debug, info, warn, error (info)."),
            Flag("login-auth-method", "Auth method to log in with, in place of a token."),
            Flag("login-bearer-token", "Credential for the auth method. Other users may see the command line."),
            Flag("login-bearer-token-file", "File with the credential; replaces -login-bearer-token.", names="file"),
            Flag("login-meta", "Metadata of the login, stored with the token.", "map"),
            Flag("max-failures", "Failures after which another agent takes over (3).", "int", None),
            Flag("retain", "Number of snapshots to keep; 0: all (30).", "int", None),
            Flag(
                "retain-lost-state",
                "Delete no snapshot from before the servers lost their data.",
                "bool",
                False,
            ),
            Flag("service", "Service name under which the agent registers itself (consul-snapshot)."),
            Flag("syslog", "Also log to syslog.", "bool", False),
            Flag("syslog-facility", "Syslog facility (LOCAL0)."),
        ),
        """
Saves the cluster's state regularly to a directory, to S3 or a compatible store, to Azure Blob Storage or
to Google Cloud Storage, and deletes old snapshots. Several agents can run: the one that holds a lock in the cluster
saves snapshots, and another one takes over when it fails. Flags and configuration files are those of Consul Enterprise.
The lock, the service and the auth method are those of -namespace; a snapshot always contains all namespaces.

    $ lictor snapshot agent -local-path=/var/backups/consul -retain=48
    $ lictor snapshot agent -interval=0 -aws-s3-region=eu-west-1 -aws-s3-bucket=backups
    $ lictor snapshot agent -gcs-bucket=backups -login-auth-method=k8s -login-bearer-token-file=/run/token
""",
        "",
        TENANT,
        "Error running snapshot agent",
    ),
    "snapshot inspect": Command(
        ".snapshot",
        "inspect",
        "Shows what a snapshot file contains",
        (
            FORMAT,
            IDENTITY_FILE,
            Flag("kvdepth", "With -kvdetails, group keys by this many parts between slashes.", "int", 2),
            Flag("kvdetails", "Show the size of groups of keys.", "bool", False),
            Flag("kvfilter", "With -kvdetails, only keys with this prefix."),
        ),
        """
Shows the number and size of the records of each type in a snapshot file. It needs no agent. A file named state.bin is
read as a raw snapshot from a server's data directory, with meta.json beside it.

    $ lictor snapshot inspect backup.snap
    $ lictor snapshot inspect -kvdetails -kvdepth=3 -kvfilter=app/ backup.snap
""",
        "FILE",
        names=("file",),
    ),
    "snapshot restore": Command(
        ".snapshot",
        "restore",
        "Restores the cluster's state from a snapshot file",
        (IDENTITY_FILE, Flag("yes", "Do not ask before restoring a snapshot of another cluster.", "bool", False)),
        """
Replaces the whole state of the cluster with the snapshot. Everything written after the snapshot is lost, except the
token of this command. If all servers are lost, use `lictor cluster init -restore` instead.

    $ lictor snapshot restore backup.snap
""",
        "FILE",
        BOTH,
        "Error restoring snapshot",
        ("file",),
    ),
    "snapshot save": Command(
        ".snapshot",
        "save",
        "Saves the cluster's state to a file",
        (
            Flag(
                "append-filename",
                "What to add to the name, before its extension: the agent's version, dc, node or status, separated "
                "by commas.",
                "list",
                names="|version|dc|node|status|",
            ),
            ENCRYPT_TO,
            Flag("namespace", "With default: leave out all other namespaces.", names="|default|"),
        ),
        """
Saves the whole state of the cluster. The file appears once it is complete and verified. It contains tokens and private
keys, so keep it safe. With -stale, any server can provide it, even while there is no leader.

Once namespaces are enabled, Consul and releases before 0.7 refuse the file. -namespace=default saves one for them, or
names what in default refers to other namespaces and has to be changed first.

    $ lictor snapshot save backup.snap
    $ lictor snapshot save -append-filename=dc,status backup.snap
""",
        "FILE",
        BOTH,
        "Error saving snapshot",
        ("file",),
    ),
}
