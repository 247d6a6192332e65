metadata: {name: global, namespace: team, creationTimestamp: '000000001'}
kind: ProxyDefaults
apiVersion: consul.hashicorp.com/v1
spec:
  config: {protocol: http}
