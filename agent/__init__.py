"""The agent that runs on every host, and the only package that combines all others.

    cli/         the command line, a thin layer over the HTTP API
    lifecycle    starts and stops an agent
    agent        creates its parts; the other top-level modules support these two
    server_role  the parts that only a server has
    http/ dns/   the two interfaces
    proxies/     the configuration of this host's proxies
    watches/     the `watches` of the configuration
    services/    the agent's own services and checks, and their sync to the catalog
    checks/      health checks
    security/    access, tokens, TLS, certificates
    telemetry/   metrics and logs
    cluster/     connections to the servers
    config/      files, flags and environment -> one immutable Config

Each part imports only those below it in this list. No other package imports `agent`.
"""
