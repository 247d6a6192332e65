metadata: {name: a, namespace: prod, creationTimestamp: 000000008}
kind: ServiceIntentions
apiVersion: consul.hashicorp.com/v1
spec:
  destination: {name: web}
  sources:
  - name: '*'
    permissions:
    - action: deny
      http: {pathExact: /a}
