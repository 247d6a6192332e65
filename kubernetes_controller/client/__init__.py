"""A client of the Kubernetes API: credentials, requests, informers, work queues and leader election."""
