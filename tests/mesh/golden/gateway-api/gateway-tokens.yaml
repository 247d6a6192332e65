metadata: {name: login, namespace: shop, creationTimestamp: '2030-01-01T00:00:04Z'}
kind: JWTProvider
apiVersion: consul.hashicorp.com/v1alpha1
spec:
  issuer: me
  jsonWebKeySet:
    remote: {uri: 'https://login.example/keys'}
---
metadata: {name: policy, namespace: shop, creationTimestamp: '2030-01-01T00:00:05Z'}
kind: GatewayPolicy
apiVersion: consul.hashicorp.com/v1alpha1
spec:
  targetRef: {kind: Gateway, name: edge}
  default:
    jwt:
      providers:
      - name: login
        verifyClaims:
        - path: [role]
          value: admin
---
metadata: {name: admins, namespace: shop, creationTimestamp: '2030-01-01T00:00:06Z'}
kind: RouteAuthFilter
apiVersion: consul.hashicorp.com/v1alpha1
spec:
  jwt:
    providers:
    - name: login
      claims:
      - path: [role]
        value: admin
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop, creationTimestamp: '2030-01-01T00:00:01Z'}
spec:
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: ''
    allowedRoutes:
      namespaces: {from: All}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: route, namespace: shop, creationTimestamp: '2030-01-01T00:00:02Z'}
spec:
  parentRefs:
  - {namespace: shop, name: edge, sectionName: http}
  rules:
  - backendRefs:
    - {name: web, port: 443}
    filters:
    - type: ExtensionRef
      extensionRef: {group: consul.hashicorp.com, kind: RouteAuthFilter, name: admins}
