metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: AuthorizationPolicy
apiVersion: security.istio.io/v1
spec: must be an object
