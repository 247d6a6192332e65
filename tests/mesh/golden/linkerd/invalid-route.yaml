metadata: {name: web, namespace: prod, creationTimestamp: '000000005'}
kind: Server
apiVersion: policy.linkerd.io/v1
spec:
  podSelector:
    matchExpressions:
    - key: app
      operator: In
      values: [web]
  port: 8080
---
metadata: {name: all, namespace: prod, creationTimestamp: '000000006'}
kind: MeshTLSAuthentication
apiVersion: policy.linkerd.io/v1
spec:
  identities: ['*']
---
metadata: {name: a, namespace: prod, creationTimestamp: '000000007'}
kind: AuthorizationPolicy
apiVersion: policy.linkerd.io/v1
spec:
  targetRef: {kind: Server, name: web}
  requiredAuthenticationRefs:
  - {kind: MeshTLSAuthentication, name: all}
---
metadata: {name: r, namespace: prod, creationTimestamp: 000000008}
kind: HTTPRoute
apiVersion: policy.linkerd.io/v1
spec:
  parentRefs:
  - {kind: Server, name: web}
  rules:
  - matches:
    - {paht: /a}
