apiVersion: networking.istio.io/v1beta1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - match:
    - uri: {exact: /ping}
    directResponse:
      status: 200
      body: {string: pong}
  - match:
    - uri: {exact: /a}
    mirror: {host: shadow}
    mirrorPercentage: {value: 50}
    rewrite: {authority: a.b}
    route:
    - destination: {host: web}
