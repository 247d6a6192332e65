"""Peerings as documents: `PeeringAcceptor` and `PeeringDialer`, in the form of consul-k8s.

plan    the state that a document requests, and the next step towards it (pure)
sync    takes these steps with the servers and with Secrets, and writes the statuses

Only `kubernetes_controller.controller` runs it.
"""
