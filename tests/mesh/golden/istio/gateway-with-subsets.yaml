metadata: {name: edge, namespace: shop, creationTimestamp: '000000005'}
kind: Gateway
apiVersion: networking.istio.io/v1
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 80, protocol: HTTP}
    hosts: ['*']
---
metadata: {name: api, namespace: team, creationTimestamp: '000000006'}
kind: DestinationRule
apiVersion: networking.istio.io/v1
spec:
  host: api
  subsets:
  - name: v1
    labels: {version: v1}
---
metadata: {name: edge, namespace: shop, creationTimestamp: '000000007'}
kind: VirtualService
apiVersion: networking.istio.io/v1
spec:
  hosts: ['*']
  gateways: [edge]
  http:
  - match:
    - uri: {prefix: /x}
    route:
    - destination: {host: web}
  - route:
    - destination: {host: web}
