"""`lictor kubernetes`: connects Kubernetes with the cluster. Runs beside the agent, never inside it.

    api, kubeconfig, objects      Kubernetes' API: access, requests and watches, and the objects' fields that are read
    informer, work_queue          one watch per kind, and a queue that retries until the work succeeds
    leader_election               which of several controllers writes
    annotations                   parses and validates a Pod's annotations (pure)
    injection                     a Pod with its sidecar (pure); webhook serves it to the API server
    registrations                 Pods and Services as catalog entries (pure); service_sync writes them
    transparency                  where proxies are transparent by default (pure)
    documents                     the watches of all documents; config_entry_sync turns them into entries
    peering, gateways             PeeringAcceptors and PeeringDialers; the Gateway API
    installed_gateways            mesh, ingress and terminating gateways: their registrations and permissions
    ownership                     owners for what is created here, so that uninstalling removes it
    manifests                     everything as YAML (pure)
    controller                    puts it all together

`agent.cli.commands.kubernetes.controller` has the commands.
"""
