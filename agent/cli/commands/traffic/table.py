"""The flags and help texts of the commands in this package."""

from agent.cli.command import FORMAT, MINUTE, SINCE, TENANT, Command, Flag

GROUPS: dict[str, tuple[str, str]] = {}

_FORCE = Flag("force", "Replace existing files in -output-dir.", "bool", False)

COMMANDS: dict[str, Command] = {
    "connect suggest-sidecars": Command(
        ".suggest",
        "suggest_sidecars",
        "Suggests Sidecar documents that narrow transparent proxies",
        (_FORCE, Flag("output-dir", "Write a file for each service into this directory.", names="file"), SINCE),
        """
Prints an Istio Sidecar for each service with transparent proxies, or for one service. It lists the services that those
were seen to call, and all external hosts; Envoy then needs no memory for the others. Nothing is written to the cluster.

Once a document is applied, a call to a service that it lacks leaves the proxy without mutual TLS and routes, or is
refused. A service gets no document if one of its proxies does not report, or if no call from or to it was observed.
The exit code is 1 if the named SERVICE gets none.

    $ lictor connect suggest-sidecars web | lictor config write -
    $ lictor connect suggest-sidecars -namespace='*' -output-dir=sidecars
    $ kubectl apply -f sidecars
""",
        "[SERVICE]",
        TENANT,
        "Error suggesting Sidecars",
        ("service",),
    ),
    "intention dry-run": Command(
        ".dry_run",
        "deny_by_default",
        "Shows which observed calls a default of deny would break",
        (FORMAT, SINCE),
        """
Shows the observed calls that work only because the default, or an intention * => *, allows them. The exit code is 0 if
there are none, 2 if there are some, and 1 for an error. To try another change, use -dry-run with
`lictor intention create`, `lictor intention delete`, `lictor config write` or `lictor config apply`.

    $ lictor intention dry-run -since=12h
""",
        "",
        TENANT,
        "Error in the dry run",
    ),
    "intention suggest": Command(
        ".suggest",
        "suggest",
        "Suggests the intentions that the observed calls need",
        (
            _FORCE,
            Flag("format", "Format of the entries: hcl or json.", default="hcl", names="|hcl|json|"),
            Flag("output-dir", "Write a file for each destination into this directory.", names="file"),
            SINCE,
        ),
        """
Prints a service-intentions entry for each service that was called, or for one service. It has the service's present
sources, and one that allows each observed caller. Nothing is written to the cluster, and nothing is suggested that is
denied now. Calls that were left out are listed with the reason.

    $ lictor intention suggest api
    $ lictor intention suggest -output-dir=intentions
    $ lictor config apply intentions
""",
        "[SERVICE]",
        TENANT,
        "Error suggesting intentions",
        ("service",),
    ),
    "stat": Command(
        ".stat",
        "stat",
        "Shows the calls between services: rates, errors and latencies",
        (
            Flag("by", "One row for each pair, or for each service.", default="pair", names="|pair|service|"),
            FORMAT,
            Flag("since", "Length of the period, up to 24h.", "duration", 5 * MINUTE),
            Flag("watch", "Refresh the output until interrupted.", "bool", False),
        ),
        """
Shows the calls that the proxies have counted: all of the namespace, or those from and to one service. HTTP calls have
requests and latencies, TCP calls have connections and bytes. A new call appears within about 20 seconds.

SUCCESS is the share of calls that neither failed nor were denied. AUDITED calls were let through, though an intention
or a policy in audit mode denies them. The source plain.callers stands for callers without TLS. Proxies that do not
report are named below the table, or with -format=json on standard error.

    $ lictor stat
    $ lictor stat -watch -since=1m api
    $ lictor stat -by=service -namespace='*'
    $ lictor stat -since=24h -format=json
""",
        "[SERVICE]",
        TENANT,
        "Error reading traffic statistics",
        ("service",),
    ),
}
