"""Sample documents of the Service Mesh Interface."""

GROUP = """
apiVersion: specs.smi-spec.io/v1alpha4
kind: HTTPRouteGroup
metadata: {name: pages}
spec:
  matches:
  - {name: beta, pathRegex: "/.*", methods: ["*"], headers: {X-Beta: "yes|true"}}
  - {name: info, pathRegex: /info, methods: [GET]}
---
"""
