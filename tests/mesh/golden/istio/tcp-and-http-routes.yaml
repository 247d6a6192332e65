apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  tcp:
  - route:
    - destination: {host: web}
      weight: 1
    - destination: {host: next}
      weight: 1
--- {Kind: service-defaults, Name: web, Protocol: http}
