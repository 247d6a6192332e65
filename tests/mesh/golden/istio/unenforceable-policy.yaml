metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  selector:
    matchLabels: {app: web}
  rules:
  - from:
    - source: {}
