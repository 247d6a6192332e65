metadata: {name: c, namespace: prod, creationTimestamp: 000000009}
kind: PeerAuthentication
apiVersion: security.istio.io/v1
spec:
  mtls: {mode: STRICT}
---
metadata: {name: b, namespace: prod, creationTimestamp: '000000010'}
kind: PeerAuthentication
apiVersion: security.istio.io/v1
spec:
  selector:
    matchLabels: {app: web}
---
metadata: {name: a, namespace: prod, creationTimestamp: '000000011'}
kind: PeerAuthentication
apiVersion: security.istio.io/v1
spec:
  selector:
    matchLabels: {app: web}
  mtls: {mode: PERMISSIVE}
