metadata: {name: all, namespace: linkerd-egress, creationTimestamp: ''}
kind: EgressNetwork
apiVersion: policy.linkerd.io/v1
spec: {trafficPolicy: Deny}
---
apiVersion: v1
kind: Pod
metadata:
  name: inbound-policy
  namespace: lictor
  annotations: {}
