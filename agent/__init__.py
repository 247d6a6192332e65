"""The agent that runs on every host, and the only package that combines all others.

    snapshot_agent/  the daemon that saves snapshots
    cli/             the command line, a thin layer over the HTTP API
    demo/            `lictor demo`
    balancer/        the process that balances connections in the kernel
    lifecycle        starts and stops an agent
    agent            creates its parts; the other top-level modules support these two
    server_role      the parts that only a server has
    host/            the process: data directory, signals, systemd
    proxyless/       the configuration of gRPC programs without a proxy
    http/ dns/       the two interfaces
    traffic/         the counts of this host's proxies, on their way to the servers
    workload_api/    SPIFFE's Workload API
    on_demand/       services that sleep until they are called
    proxies/         the configuration of this host's proxies
    watches/         the `watches` of the configuration
    services/        the agent's own services and checks, and their sync to the catalog
    checks/          health checks
    security/        access, tokens, TLS, certificates
    telemetry/       metrics and logs
    diagnostics/     the checks of `lictor check`
    cluster/         connections to the servers
    config/          files, flags and environment -> one immutable Config
    clouds/          auto-join, and the credentials of cloud providers

Each part imports only those below it in this list. No other package imports `agent`.
"""
