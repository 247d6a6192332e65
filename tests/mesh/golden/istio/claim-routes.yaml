apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  gateways: [edge]
  http:
  - match:
    - headers:
        '@request.auth.claims[a.b][c]': {exact: x}
      withoutHeaders:
        h: {exact: y}
    route:
    - destination: {host: web}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, protocol: HTTP}, hosts: ['*']}
