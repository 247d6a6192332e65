metadata:
  name: web
  namespace: shop
  creationTimestamp: ''
  annotations: {timeout.linkerd.io/request: 1s}
kind: HTTPRoute
apiVersion: policy.linkerd.io/v1
spec:
  parentRefs:
  - {name: web, kind: Service, group: core, port: 80}
  rules:
  - matches:
    - {method: GET}
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: shop
  annotations: {retry.linkerd.io/http: 500-502, timeout.linkerd.io/request: 3s, balancer.linkerd.io/failure-accrual: consecutive}
spec:
  ports: []
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {}
