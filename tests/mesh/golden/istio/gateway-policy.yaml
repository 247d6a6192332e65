metadata: {name: edge, namespace: shop, creationTimestamp: '2030-01-01T00:00:02Z'}
kind: Gateway
apiVersion: networking.istio.io/v1
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 80, protocol: HTTP}
    hosts: ['*']
---
metadata: {name: a, namespace: shop, creationTimestamp: '2030-01-01T00:00:03Z'}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  selector:
    matchLabels: {istio: ingressgateway}
  rules:
  - {}
