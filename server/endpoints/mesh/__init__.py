"""The services of the mesh: ConfigEntry, ConnectCA, Intention, DiscoveryChain and FederationState."""
