metadata: {name: pages, namespace: team, creationTimestamp: '2030-01-01T00:00:04Z'}
kind: HTTPRoute
apiVersion: gateway.networking.k8s.io/v1
spec:
  parentRefs:
  - {group: '', kind: Service, name: web, namespace: shop, port: 80}
  rules:
  - backendRefs:
    - {name: web-v2, namespace: shop, port: 80}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  ports:
  - {port: 80, appProtocol: http}
---
apiVersion: v1
kind: Service
metadata: {name: web-v2, namespace: shop}
spec:
  ports:
  - {port: 80, appProtocol: http}
---
apiVersion: consul.hashicorp.com/v1alpha1
kind: ProxyDefaults
metadata: {name: global, namespace: lictor}
spec:
  config: {protocol: http}
