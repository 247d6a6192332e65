metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: web}
  sources:
  - {name: shop, action: allow}
  - {name: cart, action: allow}
---
metadata: {name: b, namespace: prod, creationTimestamp: 000000009}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: web}
  sources:
  - {name: cart, action: deny}
  - {name: '*', action: deny}
