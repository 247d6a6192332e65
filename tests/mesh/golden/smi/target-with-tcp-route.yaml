apiVersion: access.smi-spec.io/v1
kind: TrafficTarget
metadata: {name: a, namespace: default}
spec:
  destination: {name: web}
  sources:
  - {name: shop}
  rules:
  - kind: TCPRoute
    name: a
    matches: [wbe]
---
apiVersion: specs.smi-spec.io/v1
kind: TCPRoute
metadata: {name: a, namespace: default}
spec:
  matches:
  - name: web
    ports: [80]
  - name: admin
    ports: [81]
