apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: all}
spec:
  host: '*.team.svc.cluster.local'
  trafficPolicy:
    connectionPool:
      tcp: {maxConnections: 1}
