apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: lictor
  listeners:
  - name: tls
    port: 443
    protocol: TLS
    tls: {mode: Passthrough}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: web}
spec:
  parentRefs:
  - {name: edge}
  hostnames: [db.example.com]
  rules:
  - backendRefs:
    - {name: db, weight: 1}
    - {name: new, weight: 0}
    - {kind: Other, name: x, weight: 2}
