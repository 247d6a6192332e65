apiVersion: consul.hashicorp.com/v1
kind: GatewayPolicy
metadata: {name: a, namespace: default}
spec:
  targetRef: {name: edge}
  default:
    jwt:
      providers:
      - {name: a}
  typo: {}
