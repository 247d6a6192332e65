"""The logic of the service mesh: identities, certificates, intentions, discovery chains, and proxy configuration.
Pure.

    policies/      `decide`: who may call whom, by intentions, workload policies and the defaults
    intentions     the precedence of intentions
    naming         every SPIFFE ID, server name, and name of a proxy's resource
    entries/       validates configuration entries, each by itself and all together, before a change is proposed
    identity/      certificates and their authorities
    spiffe/        SPIFFE's bundles and JWT-SVIDs
    services/      validates registered services, and merges their central defaults
    gateways/      binds gateways to routes and services
    chains         compiles the discovery chain of a service
    dialects       where an entry means one thing in Consul, and another in Istio and the Gateway API
    snapshot/      composes the full configuration of one proxy; envoy/ translates it
    extensions/    the arguments of `EnvoyExtensions`
    wasm/          pulls the modules of plugins from registries, sans-IO
    documents/     generates configuration entries from documents of Istio, SMI, the Gateway API and consul-k8s
    explain/       explains why a call works or fails
    traffic/       statistics of the calls that proxies have counted

Servers, agents and proxies share it; nothing here touches a socket, a clock or a file. `pyproject.toml` has the
order in which these parts may import each other.
"""
