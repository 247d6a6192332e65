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
apiVersion: v1
kind: ConfigMap
metadata:
  name: linkerd-config
  namespace: linkerd
  annotations: {}
data: {values: '{}'}
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {config.linkerd.io/default-inbound-policy: deny}
---
apiVersion: v1
kind: Namespace
metadata:
  name: prod
  namespace: prod
  annotations: {config.linkerd.io/default-inbound-policy: all-authenticated}
