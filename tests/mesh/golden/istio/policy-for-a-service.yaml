metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec:
  targetRefs:
  - {kind: Service, name: web}
  action: DENY
  rules:
  - from:
    - source:
        namespaces: [team]
