apiVersion: networking.istio.io/v1beta1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - match:
    - uri: {prefix: /a}
    corsPolicy:
      allowOrigin: [a.test]
    route:
    - destination: {host: web}
    fault:
      abort:
        grpcStatus: UNAVAILABLE
        percentage: {value: 5}
