"""The delta variant of xDS, sans-IO.

messages      requests and responses
subscription  how the resources of one kind that an Envoy has differ from those that it is to have
revocations   what is sent when an Envoy rejects a change that takes a right away
stream        what is sent to one Envoy, and in which order
"""
