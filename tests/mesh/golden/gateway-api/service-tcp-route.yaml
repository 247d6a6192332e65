metadata: {name: db, namespace: shop, creationTimestamp: ''}
kind: TCPRoute
apiVersion: gateway.networking.k8s.io/v1
spec:
  parentRefs:
  - {name: db, kind: Service, port: 80}
  rules:
  - backendRefs:
    - {name: db, port: 80, weight: 9}
    - {name: next, port: 80}
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {}
