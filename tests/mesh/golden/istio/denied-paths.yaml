apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: a, namespace: default}
spec:
  selector:
    matchLabels: {app: web}
  action: DENY
  rules:
  - to:
    - operation:
        paths: [/g%2Fsecret]
