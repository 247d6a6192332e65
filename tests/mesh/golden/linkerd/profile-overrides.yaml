apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: web.default.svc.cluster.local}
spec:
  dstOverrides:
  - {authority: 'web.default.svc.cluster.local:80', weight: 900m}
  - {authority: next, weight: 0.1}
