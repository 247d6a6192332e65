apiVersion: access.smi-spec.io/v1
kind: TrafficTarget
metadata: {name: a, namespace: default}
spec:
  destination: {name: web}
  sources:
  - {name: shop}
  rules:
  - {kind: TCPRoute, name: a}
  - {kind: HTTPRouteGroup, name: a}
---
apiVersion: specs.smi-spec.io/v1
kind: HTTPRouteGroup
metadata: {name: a, namespace: default}
spec:
  matches:
  - {pathRegex: /metrics}
