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
metadata: {name: a, namespace: prod, creationTimestamp: '000000006'}
kind: ServerAuthorization
apiVersion: policy.linkerd.io/v1
spec:
  server: {name: web}
  client:
    meshTLS:
      serviceAccounts:
      - {name: default}
