"""The flags and help texts of the commands in this package."""

from agent.cli.command import CLIENT, ENCRYPT_TO, FORMAT, IDENTITY_FILE, Command, Flag

_CONFIG_DIR = Flag(
    "config-dir",
    "Directory of the agent's configuration. Default: /etc/lictor.d for root, otherwise ~/.config/lictor/agent.d.",
    names="file",
)
_START = (
    Flag("advertise", "Address at which the other hosts reach this one, if that is behind one-to-one NAT."),
    Flag("bind", "Address of this host for the cluster. Needed if it has several."),
    _CONFIG_DIR,
    Flag("foreground", "Keep running until the agent stops, with its log on standard output.", "bool", False),
)
_HOST = (
    *_START,
    FORMAT,
    Flag("invitation-file", "File with the invitation; - for standard input.", names="file"),
    Flag(
        "data-dir",
        "Directory of the agent's data. Default: /var/lib/lictor for root, otherwise ~/.local/state/lictor.",
        names="file",
    ),
    Flag("node", "Name of this host in the cluster. Default: its host name, up to the first dot."),
)
_SERVICE = Flag("service", "Service that the invited clients may register and run sidecars for.", "list")

GROUPS = {
    "cluster": (
        "Sets up a secured cluster, with one command on each host",
        """
Sets up a cluster with encrypted gossip, mutual TLS, ACLs that deny by default, DNS, the mesh and the web UI.

    host1$ lictor cluster init
    host2$ lictor cluster join -server INVITATION
    host4$ lictor cluster join INVITATION
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "cluster allow": Command(
        ".nodes",
        "allow",
        "Lets a client run services",
        (Flag("remove", "Take the services away instead, and delete their sidecars' tokens.", "bool", False),),
        """
Lets the token on an invited client register services and run their sidecars. Run it on a server.

    $ lictor cluster allow host4 web api
""",
        "NODE SERVICE...",
        (CLIENT,),
        "Error changing the host's token",
        ("node", "service"),
    ),
    "cluster backup": Command(
        ".backup",
        "backup",
        "Sets up scheduled snapshots",
        (
            _CONFIG_DIR,
            Flag("config-file", "File of `lictor snapshot agent` with buckets, in place of a directory.", names="file"),
            ENCRYPT_TO,
            Flag("interval", "Time between two snapshots (1h)."),
            Flag("off", "Save no more snapshots on this host.", "bool", False),
            Flag(
                "resume",
                "Use the settings that a host has had last, as after a rebuild, unless others are given.",
                "bool",
                False,
            ),
            Flag("retain", "Number of snapshots to keep; 0: all (30).", "int", None),
        ),
        """
Saves a snapshot now, and then runs `lictor snapshot agent` whenever this host's agent runs. Run it on a server; with
several, another takes over when one fails. Each call replaces all settings of this host. The default directory is
/var/backups/lictor for root, otherwise ~/.local/state/lictor-backups.

    $ lictor cluster backup -encrypt-to=age1... /mnt/backups
""",
        "[DIRECTORY]",
        (CLIENT,),
        "Error setting up backups",
        ("file",),
    ),
    "cluster init": Command(
        ".setup",
        "init",
        "Makes this host the first server of a new cluster",
        (
            *_HOST,
            Flag("datacenter", "Name of the datacenter. Default: dc1, or that of the snapshot."),
            IDENTITY_FILE,
            Flag("restore", "Snapshot of which this cluster is a copy, until `cluster promote`.", names="file"),
            _SERVICE,
        ),
        """
Writes the configuration of a secured server, starts it, stores a management token for your later commands, and prints
the commands with which other hosts join. As root it uses the systemd unit; otherwise the agent runs in the background.
On a host that is already set up, it only starts the agent. With an invitation for servers, it adds a datacenter.

    $ lictor cluster init -service=web -service=api
    $ lictor cluster init -restore=backup.snap
    $ lictor cluster init -datacenter=dc2 INVITATION
""",
        "[INVITATION]",
        failed="Error creating the cluster",
    ),
    "cluster invitations": Command(
        ".invitations",
        "list_all",
        "Lists the invitations",
        (FORMAT,),
        "Lists the invitations that can still be used, without their secrets.",
        "",
        (CLIENT,),
        "Error listing invitations",
    ),
    "cluster invite": Command(
        ".invitations",
        "invite",
        "Creates an invitation for servers or clients",
        (
            Flag("address", "Where hosts reach the servers' RPC port, such as a load balancer: HOST[:PORT].", "list"),
            FORMAT,
            Flag("no-gossip", "Invite clients that join without gossip, and never get its key.", "bool", False),
            Flag("replace", "Let hosts take the names and services of former members.", "bool", False),
            Flag("segment", "Network segment that the invited clients join."),
            Flag("server", "Invite servers instead of clients. A server gets all of the secrets.", "bool", False),
            _SERVICE,
            Flag("ttl", "How long the invitation is valid; at most 8760h.", "duration", 24 * 3600 * 10**9),
            Flag("uses", "How many hosts can join with it; 0 for any number.", "count", 0),
        ),
        """
Creates an invitation for `lictor cluster join`, and prints only its text to standard output. Needs acl:write.

    $ lictor cluster invite -service=web -ttl=1h -uses=1
    $ lictor cluster invite -no-gossip -address=servers.example.com
""",
        "",
        (CLIENT,),
        "Error creating the invitation",
    ),
    "cluster join": Command(
        ".setup",
        "join",
        "Joins a cluster with an invitation",
        (
            *_HOST,
            Flag("no-gossip", "Open no port, and keep one connection to a server, as behind NAT.", "bool", False),
            Flag("server", "Join as a server; needs an invitation for servers.", "bool", False),
        ),
        """
Verifies the cluster by the invitation's fingerprint, tests the ports, writes the agent's configuration, starts it, and
stores a token for your later commands. On a host that has already joined, it only starts the agent. One that was
removed, or is a copy of another, joins as a new host.

Other users of this host can see arguments. To hide the invitation, use -invitation-file or LICTOR_INVITATION.
""",
        "[INVITATION]",
        failed="Error joining the cluster",
    ),
    "cluster operator": Command(
        ".operators",
        "operator",
        "Gives another operator a management token",
        (
            Flag("remove", "Delete the operator's token instead.", "bool", False),
            Flag("store", "Read a token from standard input, and store it for your later commands.", "bool", False),
        ),
        """
Prints the management token of an operator, and creates it on first use. Run it on a server. The audit log and
`lictor acl token list` tell operators apart by their tokens.

    $ lictor cluster operator on-call
    $ lictor cluster operator -store
""",
        "[NAME]",
        (CLIENT,),
        "Error changing the operator's token",
    ),
    "cluster promote": Command(
        ".promote",
        "promote",
        "Lets a restored copy take the place of its original",
        (
            _CONFIG_DIR,
            Flag("force", "Promote even if servers of the original respond.", "bool", False),
            Flag(
                "renew", "On an original: take its place back from a copy that was promoted by mistake.", "bool", False
            ),
        ),
        """
Declares that the cluster from whose snapshot `cluster init -restore` has made this one is lost. Its hosts, other
datacenters and peers then change over, its servers are kept out, and its backups continue here. Run it on a server, and
never in a rehearsal.
""",
        "",
        (CLIENT,),
        "Error promoting the cluster",
    ),
    "cluster remove": Command(
        ".nodes",
        "remove",
        "Removes a stopped host and its tokens",
        (Flag("force", "Delete the tokens even if the host is alive.", "bool", False),),
        "Removes a host that has stopped, with its tokens, so that another can join with its name. Run it on a server.",
        "NODE",
        (CLIENT,),
        "Error removing the host",
        ("node",),
    ),
    "cluster revoke": Command(
        ".invitations",
        "revoke",
        "Revokes an invitation",
        (),
        "Revokes an invitation. Hosts that have used it stay in the cluster.",
        "ID",
        (CLIENT,),
        "Error revoking the invitation",
    ),
    "cluster start": Command(
        ".existing_host",
        "start",
        "Starts this host's agent",
        _START,
        """
Starts the agent that `init` or `join` has set up, unless it is running. Run it after a reboot, and after the host's
address has changed: it takes the new one, or asks for -bind. A server also fetches the current gossip key.
""",
    ),
    "cluster stop": Command(
        ".existing_host",
        "stop",
        "Stops this host's agent",
        (_CONFIG_DIR,),
        "Stops the agent that `init` or `join` has set up, until `lictor cluster start`. It keeps all files.",
    ),
}
