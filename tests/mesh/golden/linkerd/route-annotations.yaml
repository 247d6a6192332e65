apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: web
  annotations: {retry.linkerd.io/http: 'gateway-error, 429', retry.linkerd.io/limit: 2, retry.linkerd.io/timeout: 300ms,
    timeout.linkerd.io/request: 2s, timeout.linkerd.io/idle: 1s}
spec:
  parentRefs:
  - {name: web, kind: Service, group: core}
  rules:
  - matches:
    - path: {value: /}
