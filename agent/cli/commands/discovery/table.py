"""The flags and help texts of the commands in this package."""

from agent.cli.command import BOTH, CLIENT, FORMAT, JSON_FORMAT, NAMESPACE, PARTITION, SERVER, TENANT, Command, Flag

_NODE_META = Flag("node-meta", "Only nodes with this metadata (key=value).", "map")
_IDENTITY = (CLIENT, NAMESPACE, PARTITION)
_EXPORTS = (*BOTH, PARTITION)

GROUPS = {
    "catalog": (
        "Shows the catalog",
        """
Lists datacenters, nodes and services.

    $ lictor catalog datacenters
    $ lictor catalog nodes -service=web
    $ lictor catalog services -tags
""",
    ),
    "services": (
        "Registers services with an agent",
        """
Registers services with the agent, which then runs their checks and updates the catalog; lists or removes them.

    $ lictor services register web.json
    $ lictor services list
    $ lictor services deregister web.json
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "catalog datacenters": Command(
        ".catalog",
        "datacenters",
        "Lists the datacenters",
        (FORMAT,),
        "Lists all datacenters, the nearest first.",
        "",
        BOTH,
        "Error listing datacenters",
    ),
    "catalog nodes": Command(
        ".catalog",
        "nodes",
        "Lists the nodes of a datacenter",
        (
            FORMAT,
            Flag("detailed", "Show full IDs, tagged addresses and metadata.", "bool", False),
            Flag("filter", 'Only nodes that match this expression, such as Meta.env == "prod"; or @FILE, or -.'),
            Flag("near", "Sort by distance from this node; _agent means the agent's own.", names="node"),
            _NODE_META,
            Flag("service", "Only nodes with this service, in a row for each instance.", names="service"),
        ),
        """
Lists nodes with their IDs and addresses.

    $ lictor catalog nodes
    $ lictor catalog nodes -near=_agent -node-meta=env=prod
    $ lictor catalog nodes -service=web -detailed
""",
        "",
        TENANT,
        "Error listing nodes",
    ),
    "catalog services": Command(
        ".catalog",
        "services",
        "Lists the services of a datacenter",
        (
            FORMAT,
            Flag("node", "Only services of the node with this name or ID.", names="node"),
            _NODE_META,
            Flag("tags", "Show the services' tags, too.", "bool", False),
        ),
        """
Lists the names of all services. With -namespace='*', it lists those of all namespaces, as NAMESPACE/NAME.

    $ lictor catalog services -tags
    $ lictor catalog services -node=worker-1
""",
        "",
        TENANT,
        "Error listing services",
    ),
    "event": Command(
        ".event",
        "event",
        "Sends a user event",
        (
            Flag("name", "Name of the event (required).", names="event"),
            Flag("node", "Only nodes whose names match this regular expression.", names="node"),
            Flag("service", "Only nodes with a service that matches this regular expression.", names="service"),
            Flag("tag", "Only services with a tag that matches this regular expression."),
        ),
        """
Sends an event to all agents of a datacenter, or to those that the flags select. Events travel by gossip: they can
arrive in any order, or occasionally not at all, and carry about 100 bytes. `lictor watch -type=event` reacts to them.
All namespaces share events; -namespace says where -service looks.

    $ lictor event -name=deploy 1.2.3
    $ lictor event -name=restart -service=web -tag=canary
""",
        "[PAYLOAD]",
        TENANT,
        "Error firing event",
    ),
    "exec": Command(
        ".remote_exec",
        "execute",
        "Runs a command on many nodes",
        (
            Flag("node", "Only nodes whose names match this regular expression.", names="node"),
            Flag("prefix", "Prefix of the keys that carry jobs and their output.", default="_rexec"),
            Flag("service", "Only nodes with a service that matches this regular expression.", names="service"),
            Flag("shell", "Run the command in a shell.", "bool", True),
            Flag("tag", "Only services with a tag that matches this regular expression."),
            Flag("verbose", "Print details.", "bool", False),
            Flag(
                "wait", "End after this time without output; doubled while nodes are busy.", "duration", 2_000_000_000
            ),
            Flag("wait-repl", "How long to wait for the job to reach the servers.", "duration", 200_000_000),
        ),
        """
Runs a command on all nodes whose agents allow it (disable_remote_exec = false), or on those that the flags select, and
prints its output. With -, it runs a script from standard input. The exit code is 2 if the command fails on any node.
With -namespace, -service looks there, and the job's keys are there: the agents' tokens must be allowed to write them.

    $ lictor exec uptime
    $ lictor exec -service=web -- systemctl reload nginx
""",
        "[-|COMMAND...]",
        TENANT,
        "Error running the command",
        ("command",),
        child=True,
    ),
    "maint": Command(
        ".maintenance",
        "maint",
        "Puts a node or service into maintenance mode",
        (
            FORMAT,
            Flag("disable", "End maintenance mode.", "bool", False),
            Flag("enable", "Start maintenance mode.", "bool", False),
            Flag("reason", "Reason, shown as the output of the maintenance check."),
            Flag("service", "ID of one of the agent's services. By default, the whole node.", names="service-id"),
        ),
        """
Puts the agent's node, or one of its services, into maintenance mode: a critical check removes it from DNS and from
queries for healthy instances. Without -enable or -disable, it shows what is in maintenance mode.

    $ lictor maint -enable -reason="new disk"
    $ lictor maint -enable -service=web-1
    $ lictor maint -disable
""",
        "",
        _IDENTITY,
        "Error with maintenance mode",
    ),
    "rtt": Command(
        ".rtt",
        "rtt",
        "Estimates the round-trip time between two nodes",
        (FORMAT, Flag("wan", "Use the WAN pool's coordinates; name nodes as NODE.DATACENTER.", "bool", False)),
        """
Estimates how long a packet takes from one node to the other and back, from the agents' network coordinates. If you name
one node, the other is the agent's own.

    $ lictor rtt worker-1 worker-2
    $ lictor rtt -wan server-1.dc1 server-2.dc2
""",
        "NODE1 [NODE2]",
        (CLIENT,),
        "Error getting coordinates",
        ("node",),
    ),
    "services list": Command(
        ".services",
        "list_services",
        "Lists the services of this agent with their health",
        (FORMAT,),
        """
Lists the services that are registered with this agent, with the output of failing checks. `lictor catalog
services` lists those of the whole datacenter.

    $ lictor services list
""",
        "",
        _IDENTITY,
        "Error listing services",
    ),
    "services deregister": Command(
        ".services",
        "deregister",
        "Removes services from the agent",
        (Flag("id", "ID of the service to remove, instead of files.", names="service-id"),),
        """
Removes the services in definition files from the agent, or one service by its ID.

    $ lictor services deregister -id=web-1
    $ lictor services deregister web.json
""",
        "[FILE...]",
        TENANT,
        "Error deregistering service",
        ("file",),
    ),
    "services balance": Command(
        ".balance",
        "balance",
        "Balances connections to services in the kernel, without a proxy",
        (
            Flag("cgroup", "Directory of a cgroup whose programs are balanced.", "list", names="file"),
            Flag("log-json", "Log in JSON.", "bool", False),
            Flag("log-level", "Lowest level to log.", default="INFO", names="|trace|debug|info|warn|error|"),
            Flag("max-services", "Limit of services; each takes two connections to the agent.", "int", 64),
            Flag("pin-dir", "Directory for the state, in a BPF file system.", default="/sys/fs/bpf/lictor"),
            Flag("service", "Balance only this service, as NAME or NAMESPACE/NAME.", "list", names="service"),
            Flag("undo", "Detach from all cgroups, and remove the state.", "bool", False),
        ),
        """
Lets the kernel pick a healthy instance whenever a program in the given cgroups, or below them, connects to
NAME.virtual.consul. This applies to services outside the mesh whose service-defaults list the ports to dial, such as
Meta = { balance-ports = "80, 9090=metrics" }.

It needs Linux 6.1 or newer, and root or CAP_BPF and CAP_NET_ADMIN. It runs until it is stopped; the kernel then keeps
the last known instances until the next start, or -undo.

    $ lictor services balance -cgroup=/sys/fs/cgroup/system.slice
    $ lictor services balance -undo
""",
        "",
        (CLIENT,),
        "Error balancing connections",
    ),
    "services export": Command(
        ".exported_services",
        "export",
        "Exports a service to other clusters",
        (
            Flag("consumer-partitions", "Partitions that may use the service, separated by commas."),
            Flag("consumer-peers", "Peers that may use the service, separated by commas."),
            Flag("name", "Name of the service, or * for all services.", names="service"),
        ),
        """
Allows peers (or partitions) to use a service, in addition to those that already may.

    $ lictor services export -name=web -consumer-peers=east,west
    $ lictor services export -namespace=shop -name='*' -consumer-peers=east
""",
        "",
        _IDENTITY,
        "Error exporting service",
    ),
    "services exported-services": Command(
        ".exported_services",
        "list_exports",
        "Lists the services that peers may use",
        (Flag("filter", "Expression that the services must match."), FORMAT),
        """
Lists the exported services of all namespaces with the peers that may use them, also by wildcards or sameness groups.

    $ lictor services exported-services
    $ lictor services exported-services -filter='"east" in Consumers.Peers'
""",
        "",
        _EXPORTS,
        "Error listing exported services",
    ),
    "services imported-services": Command(
        ".exported_services",
        "list_imports",
        "Lists the services of peers",
        (Flag("filter", "Expression that the services must match."), FORMAT),
        """
Lists the services that peers export to this cluster, in all namespaces.

    $ lictor services imported-services
    $ lictor services imported-services -filter='SourcePeer == east'
""",
        "",
        _EXPORTS,
        "Error listing imported services",
    ),
    "services register": Command(
        ".services",
        "register",
        "Registers services with the agent",
        (
            Flag("address", "Address of the service. By default, the node's."),
            Flag("check-http", "Check the service with a GET request: a path at its address and port, or a URL."),
            Flag("check-interval", "Interval of -check-http and -check-tcp. By default, 10s.", "duration", None),
            Flag("check-tcp", "Check that the service accepts connections at its address and port.", "bool", False),
            Flag("check-ttl", "Add a check that fails unless the service reports within this time.", "duration", None),
            Flag(
                "identity-unit",
                "Give this systemd unit the service's identity, through SPIFFE's Workload API.",
                default=None,
            ),
            Flag(
                "identity-user",
                "Give this user the service's identity; with -identity-unit, only in that unit.",
                default=None,
            ),
            Flag(
                "grpc-native",
                "Register a gRPC program without a proxy, which `lictor connect grpc` then runs. With -port, the "
                "protocol becomes grpc unless the service has one.",
                "bool",
                False,
            ),
            Flag("id", "ID of the service. By default, its name."),
            Flag(
                "kind", "Kind of the service.", names="|connect-proxy|ingress-gateway|mesh-gateway|terminating-gateway|"
            ),
            Flag("meta", "Metadata of the service.", "map"),
            Flag("name", "Name of the service.", names="service"),
            Flag("port", "Port of the service.", "int", 0),
            Flag(
                "protocol",
                "Protocol of all instances, stored in the service's service-defaults. With tcp, the default, proxies "
                "cannot see failed requests.",
                names="|tcp|http|http2|grpc|",
            ),
            Flag("sidecar", "Also register a sidecar proxy, which `lictor connect envoy` then runs.", "bool", False),
            Flag("socket", "Path of the unix socket of the service, instead of address and port.", names="file"),
            Flag("tag", "Tag of the service.", "list"),
            Flag("tagged-address", "Additional address of the service, as NAME=ADDRESS:PORT.", "map"),
            Flag("upstream", "Service that this one calls, as NAME:LOCAL_PORT[:DATACENTER]. Implies -sidecar.", "list"),
        ),
        """
Registers the services in definition files (JSON or HCL), or one service described by flags. The agent keeps them, also
across restarts, until they are deregistered. Without -address, checks connect to 127.0.0.1. A single check has the ID
service:ID; with -check-ttl, the service reports with PUT /v1/agent/check/pass/service:ID.

    $ lictor services register web.hcl db.json
    $ lictor services register -name=web -port=8000 -tag=v1
    $ lictor services register -name=shop -port=9000 -protocol=http -check-http=/health -upstream=web:5000
""",
        "[FILE...]",
        TENANT,
        "Error registering service",
        ("file",),
    ),
    "watch": Command(
        ".watch",
        "watch",
        "Watches keys, services, nodes, checks or events, and runs a command on changes",
        (
            JSON_FORMAT,
            Flag("filter", "Expression that results must match (types services, nodes, service, checks)."),
            Flag("key", "Key to watch (type key).", names="key"),
            Flag("name", "Name of the events to watch; by default all (type event).", names="event"),
            Flag("passingonly", "true: only healthy instances (type service).", names="|true|false|"),
            Flag("prefix", "Prefix of the keys to watch (type keyprefix).", names="key"),
            Flag("service", "Service to watch (types service, checks).", names="service"),
            Flag("shell", "Run the command in a shell ($SHELL or /bin/sh).", "bool", True),
            Flag("state", "Status of the checks to watch (type checks).", names="|any|passing|warning|critical|"),
            Flag("tag", "Tag that instances must have (type service).", "list"),
            Flag(
                "type",
                "What to watch: key, keyprefix, services, nodes, service, checks or event.",
                names="|key|keyprefix|services|nodes|service|checks|event|",
            ),
        ),
        """
Without a command, prints the current result once as JSON. With a command, runs it immediately and after every change,
until it fails. The command gets the result as JSON on standard input, and the index in CONSUL_INDEX.
If you stop lictor, a running command has 5 seconds to finish; then it gets SIGTERM, and 5 seconds later SIGKILL.

    $ lictor watch -type=service -service=web -passingonly=true
    $ lictor watch -type=key -key=app/config ./reload.sh
""",
        "[COMMAND...]",
        (CLIENT, SERVER, NAMESPACE, PARTITION),
        "Error querying Consul agent",
        ("command",),
        child=True,
    ),
}
