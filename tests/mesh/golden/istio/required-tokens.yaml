apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login}
spec:
  jwtRules:
  - {issuer: 'https://login.example', jwksUri: 'https://login.example/keys'}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: web, namespace: default}
spec:
  selector:
    matchLabels: {app: web}
  rules:
  - from:
    - source:
        requestPrincipals: ['https://login.example/*']
    when:
    - key: request.auth.claims[realm][role]
      values: [admin, root]
