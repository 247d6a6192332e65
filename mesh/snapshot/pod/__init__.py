"""The inbound side of a Pod's Envoy, which serves every Service that selects the Pod."""
