"""The flags and help texts of the commands in this package."""

from agent.cli.command import CLIENT, FORMAT, PARTITION, Command, Flag

F = Flag

GROUPS = {
    "tls": (
        "Creates certificates for agents",
        """
Creates a certificate authority, and certificates for servers, client agents and the command line.

    $ lictor tls ca create
    $ lictor tls cert create -server
""",
    ),
    "tls ca": ("Creates a certificate authority", "Creates a certificate authority."),
    "tls cert": ("Creates certificates", "Creates certificates, signed by an existing certificate authority."),
}

COMMANDS: dict[str, Command] = {
    "agent": Command(".start", "agent", "Runs an agent", raw=True),
    "check": Command(
        ".check",
        "check",
        "Diagnoses the agent and the cluster",
        (
            FORMAT,
            Flag("balancer", "Check only whether `services balance` can run here.", "bool", False),
            Flag("kubeconfig", "With -kubernetes, the kubeconfig file. By default, kubectl's file.", names="file"),
            Flag("kubernetes", "With -pre, check a Kubernetes cluster instead of this host.", "bool", False),
            Flag("pin-dir", "The -pin-dir of `services balance`.", default="/sys/fs/bpf/lictor"),
            Flag("pre", "Check the prerequisites for an installation; needs no running agent.", "bool", False),
            Flag("snapshot-service", "Service name of the snapshot agents, if it is not consul-snapshot.", "list"),
        ),
        """
Checks the agent, its host and its cluster: joining, leader, members, clocks, ports, the sync with the catalog, DNS,
disk, sidecars, ACLs and the agent's tokens, TLS, certificates, gossip encryption, versions, other datacenters and
peers. Each line that needs attention says what to do.

With -pre, it checks before an installation whether this host is ready, and whether it reaches the given hosts;
with -kubernetes also the version, nodes and your permissions in a cluster.

The exit code is 0 if no fault is found, and 1 otherwise.

    $ lictor check
    $ lictor check -pre 10.0.0.1 10.0.0.2
    $ lictor check -pre -kubernetes
    $ lictor check -balancer
""",
        "[ADDRESS...]",
        (CLIENT,),
        "Error checking the agent",
    ),
    "completion": Command(
        "agent.cli.completion",
        "completion",
        "Prints a shell completion script",
        (),
        """
Prints a script that lets a shell complete lictor's commands, their flags, and names that the agent knows.

    $ source <(lictor completion bash)
    $ source <(lictor completion zsh)
    $ lictor completion fish | source

`lictor -autocomplete-install` adds a short form of it to the startup files of your shells.
""",
        "bash|zsh|fish",
        names=("|bash|zsh|fish|",),
    ),
    "debug": Command(
        ".debug",
        "debug",
        "Records the agent's state and logs for support",
        (
            Flag("archive", "Create one .tar.gz; otherwise a directory.", "bool", True),
            Flag(
                "capture",
                "What to record: agent, host, members, logs or metrics. By default everything.",
                "list",
                names="|agent|host|members|logs|metrics|",
            ),
            Flag("duration", "How long to record, at least 10s.", "duration", 120_000_000_000),
            Flag("interval", "Has no effect: metrics are saved every ten seconds.", "duration", 30_000_000_000),
            Flag("output", "Name of the output, without .tar.gz.", names="file"),
            Flag("since", "For Consul's scripts: save the current state at once, without logs and metrics."),
        ),
        """
Records the agent's configuration, host, members, metrics and log in one archive, which you can attach to a support
request. It contains host names and addresses, but no secrets. If you stop it early, it saves what it has.

    $ lictor debug -duration=1m
""",
        "",
        (CLIENT,),
        "Error querying the agent",
    ),
    "demo": Command(
        ".demo",
        "demo",
        "Runs a demo cluster on this machine",
        (
            Flag("http-port", "Port of the client agent's HTTP API and UI.", "count", 8500),
            Flag("once", "Exit after the tour.", "bool", False),
        ),
        "Starts a cluster on this machine with services, proxies and intentions, and shows how it survives the loss"
        " of its leader.",
    ),
    "force-leave": Command(
        ".members",
        "force_leave",
        "Marks a failed member as left",
        (
            Flag("prune", "Remove the member immediately; otherwise it stays listed for three days.", "bool", False),
            Flag("wan", "Only in the WAN pool, the servers of all datacenters.", "bool", False),
        ),
        """
Tells the cluster that a failed member will not return. A member that is still alive rejoins by itself.

    $ lictor force-leave worker-3
""",
        "NODE",
        (CLIENT, PARTITION),
        "Error force leaving",
        ("member",),
    ),
    "info": Command(
        ".members",
        "info",
        "Shows the agent's statistics",
        (FORMAT,),
        "Shows the agent's statistics: Raft, gossip, runtime, services and checks.",
        "",
        (CLIENT,),
        "Error querying agent",
    ),
    "join": Command(
        ".members",
        "join",
        "Tells the agent to join a cluster",
        (Flag("wan", "Join the WAN pool, the servers of all datacenters.", "bool", False),),
        """
Tells the agent to join the cluster of the agents at the given addresses. One address is enough.

    $ lictor join 10.0.0.1 10.0.0.2:8301
""",
        "ADDRESS...",
        (CLIENT, PARTITION),
        "Error joining",
    ),
    "keygen": Command(
        ".keygen",
        "keygen",
        "Creates a key for gossip encryption, or for snapshots",
        (
            Flag(
                "age", "Print a private key for snapshots instead, and its public key to standard error.", "bool", False
            ),
        ),
        """
Prints a new random key of 32 bytes in base64, for the setting `encrypt` of all agents.

    $ lictor keygen
    $ (umask 077; lictor keygen -age >backup.key)
""",
    ),
    "keyring": Command(
        ".keyring",
        "keyring",
        "Manages gossip encryption keys",
        (
            FORMAT,
            Flag("install", "Key to install on all members."),
            Flag("list", "List the keys installed on the members.", "bool", False),
            Flag("list-primary", "List the members' primary keys, which they encrypt with.", "bool", False),
            Flag("local-only", "Query only this datacenter; for -list and -list-primary.", "bool", False),
            Flag("relay-factor", "How many other members relay each response, 5 at most.", "int", 0),
            Flag("remove", "Key to remove from all members; it must not be the primary key."),
            Flag("use", "Key to encrypt with from now on; all members must have it already."),
        ),
        """
Lists the keys that encrypt gossip, or changes them on all members at once. To replace a key, -install the new one,
-use it, then -remove the old one. The exit code is 1 if any member fails.

    $ lictor keyring -list
""",
        "",
        (CLIENT,),
        "error",
    ),
    "leave": Command(
        ".members",
        "leave",
        "Makes the agent leave the cluster and stop",
        (),
        "Makes the agent announce that it is leaving, then stop. A server gives up its vote.",
        "",
        (CLIENT,),
        "Error leaving",
    ),
    "members": Command(
        ".members",
        "members",
        "Lists the members of the cluster",
        (
            FORMAT,
            Flag("detailed", "Show all tags; `build` ends with the version of lictor.", "bool", False),
            Flag("filter", "Only members that match this expression, such as `Tags.role == consul`."),
            Flag("segment", "Show only this network segment.", default="_all"),
            Flag(
                "status",
                "Only members whose status matches this regular expression.",
                default=".*",
                names="|alive|leaving|left|failed|",
            ),
            Flag("wan", "List the servers of all datacenters instead.", "bool", False),
        ),
        """
Lists the members of the agent's gossip pool. The exit code is 2 if no member matches.

    $ lictor members -status=failed
""",
        "",
        (CLIENT, PARTITION),
        "Error retrieving members",
    ),
    "monitor": Command(
        ".monitor",
        "monitor",
        "Follows the agent's log",
        (
            FORMAT,
            Flag("log-json", "Show lines as JSON.", "bool", False),
            Flag(
                "log-level",
                "Lowest level to show, independent of the agent's own setting.",
                default="INFO",
                names="|trace|debug|info|warn|error|",
            ),
        ),
        """
Shows new lines of the agent's log until you stop it.

    $ lictor monitor -log-level=debug
""",
        "",
        (CLIENT,),
        "Error starting monitor",
    ),
    "dashboard": Command(
        ".assets",
        "dashboard",
        "Prints a Grafana dashboard, or Prometheus' configuration or alerts",
        (
            Flag("alerts", "Print alerting rules for Prometheus.", "bool", False),
            Flag("out", "File to write instead of standard output.", names="file"),
            Flag("prometheus", "Print the configuration with which Prometheus scrapes this datacenter.", "bool", False),
        ),
        """
Prints a dashboard to import into Grafana, or a file for the Prometheus behind it. Only -prometheus asks the agent. It
needs acl:write, and creates a token that can only read metrics; later runs print the same token.

    $ lictor dashboard -prometheus > prometheus.yml
    $ lictor dashboard -alerts > lictor-alerts.yml
    $ lictor dashboard > lictor.json
""",
        "",
        (CLIENT,),
        "Error preparing Prometheus' configuration",
    ),
    "openapi": Command(
        ".assets",
        "openapi",
        "Prints the OpenAPI description of the HTTP API",
        (Flag("out", "File to write instead of standard output.", names="file"),),
        "Prints the requests and responses of the HTTP API, as an OpenAPI 3.1 document.",
    ),
    "reload": Command(
        ".members",
        "reload",
        "Reloads the agent's configuration",
        (),
        "Makes the agent read its configuration files again. Settings that need a restart are not changed.",
        "",
        (CLIENT,),
        "Error reloading",
    ),
    "ui": Command(
        ".web_ui",
        "print_address",
        "Prints the address of the web UI",
        (),
        """
Prints the address of the agent's web UI. With ACLs, the address logs a browser in with your token, once and within two
minutes; the token itself is not part of it.
""",
        "",
        (CLIENT,),
        "Error creating the address",
    ),
    "validate": Command(
        ".validate",
        "validate",
        "Checks configuration files",
        (
            Flag("config-format", "Format of the files, regardless of their names.", names="|hcl|json|"),
            Flag("quiet", "Print nothing if the configuration is valid.", "bool", False),
        ),
        """
Checks an agent's configuration files and directories together, as the agent does when it starts.

    $ lictor validate /etc/consul.d
""",
        "FILE_OR_DIRECTORY...",
        names=("file",),
    ),
    "version": Command(
        ".version",
        "version",
        "Shows the version",
        (FORMAT,),
        "Shows lictor's version, and the version of Consul that it is compatible with.",
    ),
    "tls ca create": Command(
        ".tls",
        "create_ca",
        "Creates a certificate authority for TLS between agents, in the working directory",
        (
            F("additional-name-constraint", "Additional domain that the CA may sign for.", "list"),
            F("cluster-id", "ID of the cluster, for the CA's URI."),
            F("common-name", "Common name of the CA. By default, Consul Agent CA and its serial number."),
            F("days", "Days until the certificate expires.", "int", 1825),
            F("domain", "DNS domain of the cluster.", default="consul"),
            F(
                "name-constraint",
                "Let the CA sign only for -domain, localhost and the additional domains.",
                "bool",
                False,
            ),
        ),
    ),
    "tls cert create": Command(
        ".tls",
        "create_certificate",
        "Creates a certificate for a server, a client agent or the command line, in the working directory",
        (
            F("additional-dnsname", "Additional DNS name, besides localhost.", "list"),
            F("additional-ipaddress", "Additional IP address, besides 127.0.0.1.", "list"),
            F("ca", "File with the CA's certificate.", default="#DOMAIN#-agent-ca.pem", names="file"),
            F("cli", "Create a certificate for the command line.", "bool", False),
            F("client", "Create a certificate for a client agent.", "bool", False),
            F("days", "Days until the certificate expires.", "int", 365),
            F("dc", "Datacenter of the agent.", default="dc1"),
            F("domain", "DNS domain of the cluster.", default="consul"),
            F("key", "File with the CA's key.", default="#DOMAIN#-agent-ca-key.pem", names="file"),
            F("node", "Name of the server's node; adds the DNS name <node>.server.<dc>.<domain>."),
            F("server", "Create a certificate for a server.", "bool", False),
        ),
        """
Creates a certificate and its key in the working directory, signed by a CA from `lictor tls ca create`.

    $ lictor tls cert create -server -dc=dc1
    $ lictor tls cert create -client -dc=dc1
    $ lictor tls cert create -cli -dc=dc1
""",
    ),
}
