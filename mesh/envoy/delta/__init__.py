"""The delta variant of xDS, sans-IO.

messages      requests and responses
subscription  how the resources of one kind that an Envoy has differ from those that it is to have
revocations   what is sent when an Envoy rejects a change that takes a right away
callees       the services that an Envoy has dialed, if it loads them only then
stream        what is sent to one Envoy, and in which order
"""
