"""The snapshot of a proxy: its whole configuration, composed purely, read by every data plane.

    parts         the parts of a snapshot: listeners, route tables, clusters, endpoints, identities
    endpoints     the endpoints of instances, as far as proxies can connect to them
    dependencies  the data that a snapshot depends on, one small class for each query of the cluster
    peer_paths    the order in which a peer's calls move between their paths through a mesh gateway
    pod           the inbound side of a Pod that is behind several Services
    compose       `compose(registration, results)`: the snapshot, and its dependencies

The terminology is Envoy's, which is the standard in this field. The built-in proxy uses the document as is,
`mesh.envoy` translates it, `explain` and the UI reason about it; none of them queries the servers.
"""
