apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: infra}
spec:
  gatewayClassName: lictor
  listeners:
  - name: web
    port: 8080
    protocol: HTTP
    hostname: '*.example.com'
    allowedRoutes:
      namespaces: {from: All}
  - {name: own, port: 8081, protocol: HTTP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs:
  - {name: edge, namespace: infra, sectionName: web}
  rules:
  - retry:
      codes: [503]
      attempts: 3
      backoff: 100ms
    timeouts: {request: 5s, backendRequest: 1s}
    sessionPersistence:
      sessionName: cart
      absoluteTimeout: 1h
      cookieConfig: {lifetimeType: Permanent}
    backendRefs:
    - {name: web}
