apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: a, namespace: team}
spec:
  egress:
  - hosts: [./*]
