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
  hostnames: ['*.a.example.com']
  rules:
  - matches:
    - path: {type: Exact, value: /old}
    filters:
    - type: RequestRedirect
      requestRedirect: {scheme: https, statusCode: 301}
  - matches:
    - headers:
      - {name: X-A, value: b}
      - {name: x-a, value: c}
    backendRefs:
    - {name: web}
    - {name: db, namespace: data, weight: 2}
  - filters:
    - type: ExtensionRef
      extensionRef: {group: x, kind: Y, name: z}
    backendRefs:
    - {name: web}
