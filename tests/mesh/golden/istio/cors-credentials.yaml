apiVersion: networking.istio.io/v1beta1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - corsPolicy:
      allowOrigins:
      - {regex: .*}
      allowCredentials: true
    route:
    - destination: {host: web}
