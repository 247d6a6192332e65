apiVersion: networking.istio.io/v1beta1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - match:
    - uri: {prefix: /a}
    timeout: 2s
    delegate: {name: d, namespace: team}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: d, namespace: team}
spec:
  exportTo: [other]
  http:
  - match:
    - uri: {prefix: /b}
    route:
    - destination: {host: b}
  - match:
    - uri: {exact: /a/1}
    timeout: 1s
    route:
    - destination: {host: one}
  - route:
    - destination: {host: rest}
