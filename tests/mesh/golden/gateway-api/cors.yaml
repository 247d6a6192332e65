apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs:
  - {name: edge}
  rules:
  - filters:
    - type: CORS
      cors:
        allowOrigins: ['https://*.b']
        allowMethods: [GET]
        allowCredentials: true
    backendRefs:
    - {name: web, port: 80}
  - backendRefs:
    - name: web
      port: 80
      filters:
      - type: CORS
        cors:
          allowOrigins: ['*']
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: lictor
  listeners:
  - {name: web, port: 8080, protocol: HTTP}
