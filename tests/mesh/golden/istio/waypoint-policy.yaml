metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  targetRefs:
  - {kind: Gateway, name: hub}
  action: DENY
  rules:
  - from:
    - source:
        namespaces: [team]
---
metadata: {name: a, namespace: team, creationTimestamp: 000000009}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  targetRefs:
  - {kind: Gateway, name: hub}
  action: DENY
  rules:
  - from:
    - source:
        namespaces: [team]
---
metadata: {name: b, namespace: prod, creationTimestamp: '000000010'}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  targetRefs:
  - {kind: Gateway, name: other}
  action: DENY
  rules:
  - from:
    - source:
        namespaces: [team]
