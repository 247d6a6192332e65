apiVersion: specs.smi-spec.io/v1alpha4
kind: HTTPRouteGroup
metadata: {name: pages}
spec:
  matches:
  - name: beta
    pathRegex: /.*
    methods: ['*']
    headers: {X-Beta: yes|true}
  - name: info
    pathRegex: /info
    methods: [GET]
---
apiVersion: split.smi-spec.io/v1alpha4
kind: TrafficSplit
metadata: {name: web}
spec:
  service: web
  matches:
  - kind: HTTPRouteGroup
    name: pages
    matches: [beta]
  backends:
  - {service: web-v2, weight: 1}
