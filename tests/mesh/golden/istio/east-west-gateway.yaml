metadata: {name: web, namespace: shop, creationTimestamp: ''}
kind: ServiceEntry
apiVersion: networking.istio.io/v1
spec:
  hosts: [web.shop.global]
  location: MESH_INTERNAL
  resolution: STATIC
  ports:
  - {name: http, number: 80, protocol: HTTP}
  endpoints:
  - address: 192.0.2.1
    ports: {http: 15443}
---
metadata: {name: it, namespace: shop, creationTimestamp: ''}
kind: DestinationRule
apiVersion: networking.istio.io/v1
spec:
  host: web.shop.global
  trafficPolicy:
    tls: {mode: ISTIO_MUTUAL}
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {}
