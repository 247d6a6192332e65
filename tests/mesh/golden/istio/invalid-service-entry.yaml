apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: a, namespace: team}
spec:
  hosts: [a.b.example, a-b.example]
  ports:
  - {number: 80, protocol: HTTP}
