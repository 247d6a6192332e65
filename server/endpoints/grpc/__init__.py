"""The gRPC services for `consul-dataplane` and for Consul's client agents."""
