metadata: {name: web, namespace: prod, creationTimestamp: '000000003'}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: web}
  sources:
  - {name: a, action: allow}
  - {name: a, namespace: default, action: deny}
  - {name: a, namespace: x, action: deny}
---
metadata: {name: old, namespace: prod, creationTimestamp: '000000004'}
kind: ServiceResolver
apiVersion: consul.hashicorp.com/v1
spec:
  redirect: {service: web, namespace: default}
---
metadata: {name: all, namespace: lictor, creationTimestamp: '000000005'}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: '*', namespace: '*'}
  sources:
  - {name: '*', namespace: '*', action: deny}
---
metadata: {name: all, namespace: team, creationTimestamp: '000000006'}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: '*', namespace: '*'}
  sources:
  - {name: '*', namespace: '*', action: deny}
---
metadata: {name: web, namespace: team, creationTimestamp: '000000007'}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: web, namespace: prod}
  sources:
  - {name: a, action: allow}
  - {name: a, namespace: default, action: deny}
  - {name: a, namespace: x, action: deny}
