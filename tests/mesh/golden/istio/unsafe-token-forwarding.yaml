apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: b, namespace: default}
spec:
  selector:
    matchLabels: {app: web}
  action: DENY
  rules:
  - from:
    - source:
        principals: [td/ns/default/sa/shop]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: a, namespace: default}
spec:
  selector:
    matchLabels: {app: web}
  jwtRules:
  - {issuer: a, jwks: x, outputPayloadToHeader: b}
