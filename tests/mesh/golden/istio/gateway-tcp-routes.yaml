apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: ['*']
  gateways: [edge]
  tls:
  - match:
    - sniHosts: [a.test]
    route:
    - destination: {host: a}
  - match:
    - sniHosts: [a.test, b.test]
    route:
    - destination: {host: b}
  tcp:
  - match:
    - {port: 9000}
    route:
    - destination: {host: db}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 5432, protocol: TCP}, hosts: ['*']}
  - {port: {number: 443, protocol: TLS}, hosts: ['*'], tls: {mode: PASSTHROUGH}}
