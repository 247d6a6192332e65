"""A client of the Kubernetes API: credentials, requests, informers, the reconciler and leader election."""
