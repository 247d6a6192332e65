apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  trafficPolicy:
    loadBalancer:
      consistentHash:
        httpCookie: {name: user, ttl: 1h}
    connectionPool:
      tcp: {connectTimeout: 3s, maxConnections: 10}
      http: {http1MaxPendingRequests: 5}
    outlierDetection: {consecutive5xxErrors: 3, baseEjectionTime: 30s}
