metadata: {name: web, namespace: shop, creationTimestamp: ''}
kind: DestinationRule
apiVersion: networking.istio.io/v1
spec:
  host: web
  trafficPolicy:
    connectionPool:
      tcp: {maxConnections: 9}
    loadBalancer: {simple: RANDOM}
    portLevelSettings:
    - port: {number: 81}
      connectionPool:
        http: {maxRequestsPerConnection: 1}
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {}
