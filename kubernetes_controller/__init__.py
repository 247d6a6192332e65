"""`lictor kubernetes`: connects Kubernetes with the cluster. Runs beside the agent, never inside it.

    client/             the Kubernetes API: credentials, informers, the reconciler, leader election
    pods/               annotations, proxy injection, identities and logins; webhook serves the injection
    services/           Services, Pods and gateways as catalog entries, and the catalog's services as Services
    documents/          custom resources of the mesh, submitted to the servers
    gateways/           the Gateway API
    other_meshes/       the switches, settings and defaults of Istio and Linkerd; switch_monitor reports on them
    nodes/              one Envoy for all Pods of a node
    on_demand/          Deployments that sleep
    peering/            PeeringAcceptors and PeeringDialers
    servers/            the start and the end of a server in a Pod
    manifests/          the installation as YAML or as a Helm chart
    namespaces          which of lictor's namespaces a Kubernetes namespace has; namespace_keeper creates them
    ownership           owners for what is created here, so that uninstalling removes it
    kept_objects        what uninstalling leaves, and purge deletes; secrets has the keys
    recovery            heals servers that were restored, or have lost their data
    context, settings   what all parts share
    controller          puts it all together

`agent.cli.commands.kubernetes` has the commands.
"""
