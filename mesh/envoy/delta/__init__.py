"""The delta variant of xDS, sans-IO.

messages      requests and responses
subscription  how the resources of one kind that an Envoy has differ from those that it is to have
stream        what is sent to one Envoy, and in which order
"""
