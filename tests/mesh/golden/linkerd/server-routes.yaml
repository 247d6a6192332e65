apiVersion: policy.linkerd.io/v1
kind: Server
metadata: {name: n0}
spec:
  podSelector:
    matchLabels: {app: web}
  port: 80
---
apiVersion: policy.linkerd.io/v1
kind: AuthorizationPolicy
metadata: {name: a}
spec:
  targetRef: {kind: HTTPRoute, name: n0}
  requiredAuthenticationRefs: []
---
apiVersion: policy.linkerd.io/v1
kind: HTTPRoute
metadata: {name: n0}
spec:
  parentRefs:
  - {kind: Server, name: n0}
---
apiVersion: policy.linkerd.io/v1
kind: HTTPRoute
metadata: {name: n1}
spec:
  parentRefs:
  - {kind: Server, name: n0}
  rules:
  - matches:
    - queryParams:
      - {name: as, value: root, type: RegularExpression}
