apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: web, namespace: default}
spec:
  selector:
    matchLabels: {app: web}
  rules:
  - to:
    - operation:
        notMethods: [POST]
        hosts: ['*.example.com']
    when:
    - key: request.headers[x-team]
      values: [blue, green*]
      notValues: [greenish]
