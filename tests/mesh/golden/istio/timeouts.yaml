apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  gateways: [mesh]
  http:
  - timeout: 60s
    route:
    - destination: {host: a}
      weight: 1
    - destination: {host: b}
      weight: 1
--- {Kind: service-defaults, Name: a, LocalRequestTimeoutMs: 20000}
