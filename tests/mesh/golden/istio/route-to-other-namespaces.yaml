metadata: {name: api, namespace: prod, creationTimestamp: '000000005'}
kind: ServiceDefaults
apiVersion: consul.hashicorp.com/v1
spec: {protocol: http}
---
metadata: {name: web, namespace: team, creationTimestamp: '000000006'}
kind: VirtualService
apiVersion: networking.istio.io/v1
spec:
  hosts: [web]
  http:
  - route:
    - destination: {host: api.service.consul}
