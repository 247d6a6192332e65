apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  gateways: [edge]
  http:
  - match:
    - uri: {exact: /old}
    redirect: {uri: /new, authority: 'shop.example:8443', scheme: https}
  - timeout: 2s
    retries: {attempts: 2, retryOn: '503'}
    headers:
      response:
        set: {x-by: us}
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
