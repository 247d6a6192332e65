"""Deployments that are scaled to zero while they have no calls. They are watched only once there are any.

While one sleeps, the catalog has *stand-ins* for its Pods, at the addresses of the controllers.

    caller's proxy ─> any controller ─> the leading controller ─> the new Pod's proxy

    plans      which Deployments may sleep, and their stand-ins
    plan_index the plans of a cluster and their ports, kept up to date change by change
    planner    on every controller: follows those, and opens a port for each
    activator  holds a connection until a Pod answers its TLS handshake, and then relays it
    sleeper    the states of one Deployment
    activity   since when services have had no calls
    scaler     on the leader: drives the sleepers, and changes sizes and registrations
"""
